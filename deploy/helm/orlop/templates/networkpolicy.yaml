{{- if .Values.networkPolicy.enabled }}
# Works where the cluster's network heeds it. The certificates are what decides; this is beside them.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  {{- include "orlop.metadata" . | nindent 2 }}
spec:
  podSelector:
    matchLabels:
      {{- include "orlop.selector" . | nindent 6 }}
  policyTypes: [Ingress, Egress]
  ingress:
    - ports:
        - port: client
      from:
        {{- if .Values.networkPolicy.clients }}
        {{- toYaml .Values.networkPolicy.clients | nindent 8 }}
        {{- else }}
        - podSelector: {}
        {{- end }}
    - ports:
        - port: peer
      from:
        - podSelector:
            matchLabels:
              {{- include "orlop.selector" . | nindent 14 }}
    - ports:
        - port: metrics
      {{- with .Values.networkPolicy.metrics }}
      from:
        {{- toYaml . | nindent 8 }}
      {{- end }}
  egress:
    - ports:
        - port: 53
          protocol: UDP
        - port: 53
          protocol: TCP
    - ports:
        - port: 2380
      to:
        - podSelector:
            matchLabels:
              {{- include "orlop.selector" . | nindent 14 }}
    - ports:
        {{- range .Values.networkPolicy.tikvPorts }}
        - port: {{ . }}
        {{- end }}
      {{- with .Values.networkPolicy.tikv }}
      to:
        {{- toYaml . | nindent 8 }}
      {{- end }}
    {{- with .Values.networkPolicy.extraEgress }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
{{- end }}

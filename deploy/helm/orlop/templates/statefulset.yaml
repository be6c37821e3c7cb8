{{- if not .Values.pdEndpoints }}
{{- fail "pdEndpoints: say where TiKV's PD is, such as --set 'pdEndpoints={basic-pd.tikv:2379}'" }}
{{- end }}
{{- if lt (int .Values.terminationGracePeriodSeconds) (add .Values.preStopSeconds 6 | int) }}
{{- fail "terminationGracePeriodSeconds: has to be at least 6 above preStopSeconds: a server drains for up to 5 s" }}
{{- end }}
{{- if and .Values.permissions (not .Values.tls.client.enabled) }}
{{- fail "permissions: clients have names by their certificates: tls.client.enabled has to be true" }}
{{- end }}
# Nothing is stored here. It is a StatefulSet for the names alone: each server needs one that stays, which the certificates
# between servers are for and by which clients can have all of them as endpoints.
apiVersion: apps/v1
kind: StatefulSet
metadata:
  {{- include "orlop.metadata" . | nindent 2 }}
spec:
  {{- if not .Values.autoscaling.enabled }}
  replicas: {{ .Values.replicas }}
  {{- end }}
  serviceName: {{ include "orlop.peers" . }}
  # No server needs another one to start. Updates go one at a time all the same, each when the one before is ready.
  podManagementPolicy: Parallel
  updateStrategy:
    type: RollingUpdate
  selector:
    matchLabels:
      {{- include "orlop.selector" . | nindent 6 }}
  template:
    metadata:
      labels:
        {{- include "orlop.labels" . | nindent 8 }}
        {{- with .Values.podLabels }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
      annotations:
        kubectl.kubernetes.io/default-container: orlop
        {{- with .Values.podAnnotations }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
    spec:
      serviceAccountName: {{ include "orlop.fullname" . }}
      # It asks nothing of the cluster's API.
      automountServiceAccountToken: false
      # Variables for each service would be taken for settings.
      enableServiceLinks: false
      terminationGracePeriodSeconds: {{ .Values.terminationGracePeriodSeconds }}
      {{- with .Values.imagePullSecrets }}
      imagePullSecrets:
        {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- with .Values.priorityClassName }}
      priorityClassName: {{ . }}
      {{- end }}
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        # So that it can read the secrets' files.
        fsGroup: 65532
        seccompProfile:
          type: RuntimeDefault
      # Over the nodes, so that one takes at most its share along, and over the zones where that can be had. Those that take no
      # pod are left out: a drained one, or one of the control plane.
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: DoNotSchedule
          nodeTaintsPolicy: Honor
          labelSelector:
            matchLabels:
              {{- include "orlop.selector" . | nindent 14 }}
        - maxSkew: 1
          topologyKey: topology.kubernetes.io/zone
          whenUnsatisfiable: ScheduleAnyway
          nodeTaintsPolicy: Honor
          labelSelector:
            matchLabels:
              {{- include "orlop.selector" . | nindent 14 }}
      # And away from its like where there are nodes enough: two of three on one node are worse than none.
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels:
                    {{- include "orlop.selector" . | nindent 20 }}
      {{- with .Values.nodeSelector }}
      nodeSelector:
        {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- with .Values.tolerations }}
      tolerations:
        {{- toYaml . | nindent 8 }}
      {{- end }}
      containers:
        - name: orlop
          image: "{{ .Values.image.repository }}:{{ default .Chart.AppVersion .Values.image.tag }}"
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          args:
            - serve
            - --name=$(POD_NAME)
            - --engine=tikv
            - --pd-endpoints={{ join "," .Values.pdEndpoints }}
            {{- with .Values.keyPrefix }}
            - {{ printf "--key-prefix=%s" . | quote }}
            {{- end }}
            - {{ .Values.initialPartitionSplits | default "none" | printf "--initial-partition-splits=%s" | quote }}
            - --listen-client-urls={{ include "orlop.client-scheme" . }}://{{ .Values.listenAddress }}:2379
            - --advertise-client-urls={{ include "orlop.client-scheme" . }}://{{ include "orlop.host" . }}:2379
            - --listen-peer-urls={{ include "orlop.peer-scheme" . }}://{{ .Values.listenAddress }}:2380
            - --advertise-peer-urls={{ include "orlop.peer-scheme" . }}://{{ include "orlop.host" . }}:2380
            # In the clear: who probes it has no certificate. No values are here, but names of namespaces and clients.
            - --listen-metrics-urls=http://{{ .Values.listenAddress }}:2381
            # As kubeadm sets it for etcd: idle watches resume after a restart without a new list.
            - --watch-progress-notify-interval=5s
            - --log-format=json
            {{- if .Values.tls.client.enabled }}
            - --cert-file=/etc/orlop/client-tls/tls.crt
            - --key-file=/etc/orlop/client-tls/tls.key
            - --trusted-ca-file=/etc/orlop/client-tls/ca.crt
            - --client-cert-auth
            {{- end }}
            {{- if .Values.tls.peer.enabled }}
            - --peer-cert-file=/etc/orlop/peer-tls/tls.crt
            - --peer-key-file=/etc/orlop/peer-tls/tls.key
            - --peer-trusted-ca-file=/etc/orlop/peer-tls/ca.crt
            {{- end }}
            {{- if .Values.tls.tikv.enabled }}
            - --tikv-ca-file=/etc/orlop/tikv-tls/ca.crt
            - --tikv-cert-file=/etc/orlop/tikv-tls/tls.crt
            - --tikv-key-file=/etc/orlop/tikv-tls/tls.key
            {{- end }}
            {{- if .Values.permissions }}
            - --client-permissions-file=/etc/orlop/permissions/permissions.toml
            {{- end }}
            {{- range .Values.extraArgs }}
            - {{ . | quote }}
            {{- end }}
          env:
            - name: POD_NAME
              valueFrom:
                fieldRef:
                  fieldPath: metadata.name
          ports:
            - name: client
              containerPort: 2379
            - name: peer
              containerPort: 2380
            - name: metrics
              containerPort: 2381
          # It answers as soon as it listens, also while it waits for TiKV and loads the keys.
          startupProbe:
            httpGet:
              path: /livez
              port: metrics
            periodSeconds: 1
            timeoutSeconds: 5
            failureThreshold: 60
          # TiKV that is away is no reason to start it anew, and /livez does not look at it.
          livenessProbe:
            httpGet:
              path: /livez
              port: metrics
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          # It fails until the server has loaded the store and found a leader.
          readinessProbe:
            httpGet:
              path: {{ required "readinessPath: is empty; upgrade with --reset-then-reuse-values" .Values.readinessPath }}
              port: metrics
            {{- if or .Values.autoscaling.enabled (gt (int .Values.replicas) 1) }}
            # Clients and the other servers learn the new address of one that is back before the next one goes. Not by
            # minReadySeconds: evictions do not heed that, nor do updates of parallel pods in some versions (kubernetes#119234).
            initialDelaySeconds: {{ .Values.readinessDelaySeconds }}
            {{- end }}
            periodSeconds: 5
            timeoutSeconds: 5
            failureThreshold: 3
          lifecycle:
            preStop:
              sleep:
                seconds: {{ .Values.preStopSeconds }}
          resources:
            {{- toYaml .Values.resources | nindent 12 }}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
          {{- if or .Values.tls.client.enabled .Values.tls.peer.enabled .Values.tls.tikv.enabled .Values.permissions }}
          volumeMounts:
            {{- range $of := list "client" "peer" "tikv" }}
            {{- if (index $.Values.tls $of).enabled }}
            - name: {{ $of }}-tls
              mountPath: /etc/orlop/{{ $of }}-tls
              readOnly: true
            {{- end }}
            {{- end }}
            {{- if .Values.permissions }}
            - name: permissions
              mountPath: /etc/orlop/permissions
              readOnly: true
            {{- end }}
      volumes:
        {{- range $of := list "client" "peer" "tikv" }}
        {{- if (index $.Values.tls $of).enabled }}
        - name: {{ $of }}-tls
          secret:
            secretName: {{ include "orlop.secret" (dict "root" $ "of" $of) }}
            defaultMode: 0440
        {{- end }}
        {{- end }}
        {{- if .Values.permissions }}
        - name: permissions
          configMap:
            name: {{ include "orlop.fullname" . }}-permissions
        {{- end }}
      {{- end }}

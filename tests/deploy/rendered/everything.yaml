# Rendered from deploy/helm/orlop with ci/everything-values.yaml. A test keeps it so: change those.
---
apiVersion: autoscaling/v2
kind: HorizontalPodAutoscaler
metadata:
  name: store-a
  namespace: orlop
  labels:
    app.kubernetes.io/name: store
    app.kubernetes.io/instance: orlop
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
spec:
  scaleTargetRef:
    apiVersion: apps/v1
    kind: StatefulSet
    name: store-a
  minReplicas: 5
  maxReplicas: 11
  metrics:
    - type: Resource
      resource:
        name: cpu
        target:
          type: Utilization
          averageUtilization: 60
  behavior:
    # A server that goes ends the watches of its clients, which resume elsewhere: not for a short pause of the load.
    scaleDown:
      stabilizationWindowSeconds: 600
      policies:
        - type: Pods
          value: 1
          periodSeconds: 300
---
# Works where the cluster's network heeds it. The certificates are what decides; this is beside them.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: store-a
  namespace: orlop
  labels:
    app.kubernetes.io/name: store
    app.kubernetes.io/instance: orlop
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
spec:
  podSelector:
    matchLabels:
      app.kubernetes.io/name: store
      app.kubernetes.io/instance: orlop
  policyTypes: [Ingress, Egress]
  ingress:
    - ports:
        - port: client
      from:
        - namespaceSelector:
            matchLabels:
              control-planes: "true"
    - ports:
        - port: peer
      from:
        - podSelector:
            matchLabels:
              app.kubernetes.io/name: store
              app.kubernetes.io/instance: orlop
    - ports:
        - port: metrics
      from:
        - namespaceSelector:
            matchLabels:
              kubernetes.io/metadata.name: monitoring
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
              app.kubernetes.io/name: store
              app.kubernetes.io/instance: orlop
    - ports:
        - port: 2379
        - port: 20160
        - port: 20161
      to:
        - namespaceSelector:
            matchLabels:
              kubernetes.io/metadata.name: tikv
    - ports:
      - port: 4317
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: store-a-permissions
  namespace: orlop
  labels:
    app.kubernetes.io/name: store
    app.kubernetes.io/instance: orlop
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
data:
  permissions.toml: |
    [kube-apiserver-etcd-client]
    read = ["/registry/", "compact_rev_key"]
    write = ["/registry/", "compact_rev_key"]
    admin = true
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: store-a
  namespace: orlop
  labels:
    app.kubernetes.io/name: store
    app.kubernetes.io/instance: orlop
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
spec:
  maxUnavailable: 2
  selector:
    matchLabels:
      app.kubernetes.io/name: store
      app.kubernetes.io/instance: orlop
---
# It has no rights: Orlop asks nothing of the cluster's API.
apiVersion: v1
kind: ServiceAccount
metadata:
  name: store-a
  namespace: orlop
  labels:
    app.kubernetes.io/name: store
    app.kubernetes.io/instance: orlop
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
  annotations:
    example.org/owner: platform
automountServiceAccountToken: false
---
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: store-a
  namespace: orlop
  labels:
    app.kubernetes.io/name: store
    app.kubernetes.io/instance: orlop
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
    release: prometheus
spec:
  selector:
    matchLabels:
      app.kubernetes.io/name: store
      app.kubernetes.io/instance: orlop
      app.kubernetes.io/component: peers
  endpoints:
    - port: metrics
      path: /metrics
      interval: 15s
      # The alerts take a job for one store, and releases in several namespaces may have one name. They know it by
      # the word orlop, which the name of a release need not have.
      relabelings:
        - sourceLabels: [__meta_kubernetes_namespace, __meta_kubernetes_service_name]
          separator: /
          targetLabel: job
          replacement: orlop/$1
---
# For clients that want one address. A connection stays with one server: give a client that can take them all endpoints,
# one for each server, by their names under the service below.
apiVersion: v1
kind: Service
metadata:
  name: store-a
  namespace: orlop
  labels:
    app.kubernetes.io/name: store
    app.kubernetes.io/instance: orlop
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
spec:
  selector:
    app.kubernetes.io/name: store
    app.kubernetes.io/instance: orlop
  ports:
    - name: client
      port: 2379
      targetPort: client
---
# The name of each server. Servers have to find each other before they are ready.
apiVersion: v1
kind: Service
metadata:
  name: store-a-peers
  namespace: orlop
  labels:
    app.kubernetes.io/name: store
    app.kubernetes.io/instance: orlop
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/component: peers
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    app.kubernetes.io/name: store
    app.kubernetes.io/instance: orlop
  ports:
    - name: client
      port: 2379
      targetPort: client
    - name: peer
      port: 2380
      targetPort: peer
    - name: metrics
      port: 2381
      targetPort: metrics
---
# Nothing is stored here. It is a StatefulSet for the names alone: each server needs one that stays, which the certificates
# between servers are for and by which clients can have all of them as endpoints.
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: store-a
  namespace: orlop
  labels:
    app.kubernetes.io/name: store
    app.kubernetes.io/instance: orlop
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
spec:
  serviceName: store-a-peers
  # No server needs another one to start. Updates go one at a time all the same, each when the one before is ready.
  podManagementPolicy: Parallel
  updateStrategy:
    type: RollingUpdate
  selector:
    matchLabels:
      app.kubernetes.io/name: store
      app.kubernetes.io/instance: orlop
  template:
    metadata:
      labels:
        app.kubernetes.io/name: store
        app.kubernetes.io/instance: orlop
        app.kubernetes.io/version: "0.1.0"
        app.kubernetes.io/managed-by: Helm
        example.org/tier: store
      annotations:
        kubectl.kubernetes.io/default-container: orlop
        example.org/scrape: "false"
    spec:
      serviceAccountName: store-a
      # It asks nothing of the cluster's API.
      automountServiceAccountToken: false
      # Variables for each service would be taken for settings.
      enableServiceLinks: false
      terminationGracePeriodSeconds: 30
      imagePullSecrets:
        - name: registry
      priorityClassName: system-cluster-critical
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
              app.kubernetes.io/name: store
              app.kubernetes.io/instance: orlop
        - maxSkew: 1
          topologyKey: topology.kubernetes.io/zone
          whenUnsatisfiable: ScheduleAnyway
          nodeTaintsPolicy: Honor
          labelSelector:
            matchLabels:
              app.kubernetes.io/name: store
              app.kubernetes.io/instance: orlop
      # And away from its like where there are nodes enough: two of three on one node are worse than none.
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels:
                    app.kubernetes.io/name: store
                    app.kubernetes.io/instance: orlop
      nodeSelector:
        kubernetes.io/os: linux
      tolerations:
        - effect: NoSchedule
          key: dedicated
          operator: Equal
          value: store
      containers:
        - name: orlop
          image: "registry.example/orlop:1.2.3"
          imagePullPolicy: Always
          args:
            - serve
            - --name=$(POD_NAME)
            - --engine=tikv
            - --pd-endpoints=pd-0.pd.tikv:2379,pd-1.pd.tikv:2379,pd-2.pd.tikv:2379
            - "--key-prefix=cluster-a:"
            - "--initial-partition-splits=/registry/leases/,/registry/pods/"
            - --listen-client-urls=https://[::]:2379
            - --advertise-client-urls=https://$(POD_NAME).store-a-peers.orlop.svc.cluster.example:2379
            - --listen-peer-urls=https://[::]:2380
            - --advertise-peer-urls=https://$(POD_NAME).store-a-peers.orlop.svc.cluster.example:2380
            # In the clear: who probes it has no certificate. No values are here, but names of namespaces and clients.
            - --listen-metrics-urls=http://[::]:2381
            # As kubeadm sets it for etcd: idle watches resume after a restart without a new list.
            - --watch-progress-notify-interval=5s
            - --log-format=json
            - --cert-file=/etc/orlop/client-tls/tls.crt
            - --key-file=/etc/orlop/client-tls/tls.key
            - --trusted-ca-file=/etc/orlop/client-tls/ca.crt
            - --client-cert-auth
            - --peer-cert-file=/etc/orlop/peer-tls/tls.crt
            - --peer-key-file=/etc/orlop/peer-tls/tls.key
            - --peer-trusted-ca-file=/etc/orlop/peer-tls/ca.crt
            - --tikv-ca-file=/etc/orlop/tikv-tls/ca.crt
            - --tikv-cert-file=/etc/orlop/tikv-tls/tls.crt
            - --tikv-key-file=/etc/orlop/tikv-tls/tls.key
            - --client-permissions-file=/etc/orlop/permissions/permissions.toml
            - "--log-level=debug"
            - "--cache-bytes=268435456"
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
              path: /readyz
              port: metrics
            # Clients and the other servers learn the new address of one that is back before the next one goes. Not by
            # minReadySeconds: evictions do not heed that, nor do updates of parallel pods in some versions (kubernetes#119234).
            initialDelaySeconds: 65
            periodSeconds: 5
            timeoutSeconds: 5
            failureThreshold: 3
          lifecycle:
            preStop:
              sleep:
                seconds: 10
          resources:
            limits:
              memory: 16Gi
            requests:
              cpu: "4"
              memory: 16Gi
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
          volumeMounts:
            - name: client-tls
              mountPath: /etc/orlop/client-tls
              readOnly: true
            - name: peer-tls
              mountPath: /etc/orlop/peer-tls
              readOnly: true
            - name: tikv-tls
              mountPath: /etc/orlop/tikv-tls
              readOnly: true
            - name: permissions
              mountPath: /etc/orlop/permissions
              readOnly: true
      volumes:
        - name: client-tls
          secret:
            secretName: clients
            defaultMode: 0440
        - name: peer-tls
          secret:
            secretName: peers
            defaultMode: 0440
        - name: tikv-tls
          secret:
            secretName: tikv
            defaultMode: 0440
        - name: permissions
          configMap:
            name: store-a-permissions

# Rendered from deploy/helm/orlop with ci/trial-values.yaml. A test keeps it so: change those.
---
# Works where the cluster's network heeds it. The certificates are what decides; this is beside them.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: orlop
  namespace: orlop
  labels:
    app.kubernetes.io/name: orlop
    app.kubernetes.io/instance: orlop
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
spec:
  podSelector:
    matchLabels:
      app.kubernetes.io/name: orlop
      app.kubernetes.io/instance: orlop
  policyTypes: [Ingress, Egress]
  ingress:
    - ports:
        - port: client
      from:
        - podSelector: {}
    - ports:
        - port: peer
      from:
        - podSelector:
            matchLabels:
              app.kubernetes.io/name: orlop
              app.kubernetes.io/instance: orlop
    - ports:
        - port: metrics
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
              app.kubernetes.io/name: orlop
              app.kubernetes.io/instance: orlop
    - ports:
        - port: 2379
        - port: 20160
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: orlop
  namespace: orlop
  labels:
    app.kubernetes.io/name: orlop
    app.kubernetes.io/instance: orlop
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      app.kubernetes.io/name: orlop
      app.kubernetes.io/instance: orlop
---
# It has no rights: Orlop asks nothing of the cluster's API.
apiVersion: v1
kind: ServiceAccount
metadata:
  name: orlop
  namespace: orlop
  labels:
    app.kubernetes.io/name: orlop
    app.kubernetes.io/instance: orlop
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
automountServiceAccountToken: false
---
# For clients that want one address. A connection stays with one server: give a client that can take them all endpoints,
# one for each server, by their names under the service below.
apiVersion: v1
kind: Service
metadata:
  name: orlop
  namespace: orlop
  labels:
    app.kubernetes.io/name: orlop
    app.kubernetes.io/instance: orlop
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
spec:
  selector:
    app.kubernetes.io/name: orlop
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
  name: orlop-peers
  namespace: orlop
  labels:
    app.kubernetes.io/name: orlop
    app.kubernetes.io/instance: orlop
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/component: peers
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    app.kubernetes.io/name: orlop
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
  name: orlop
  namespace: orlop
  labels:
    app.kubernetes.io/name: orlop
    app.kubernetes.io/instance: orlop
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
spec:
  replicas: 3
  serviceName: orlop-peers
  # No server needs another one to start. Updates go one at a time all the same, each when the one before is ready.
  podManagementPolicy: Parallel
  updateStrategy:
    type: RollingUpdate
  selector:
    matchLabels:
      app.kubernetes.io/name: orlop
      app.kubernetes.io/instance: orlop
  template:
    metadata:
      labels:
        app.kubernetes.io/name: orlop
        app.kubernetes.io/instance: orlop
        app.kubernetes.io/version: "0.1.0"
        app.kubernetes.io/managed-by: Helm
      annotations:
        kubectl.kubernetes.io/default-container: orlop
    spec:
      serviceAccountName: orlop
      # It asks nothing of the cluster's API.
      automountServiceAccountToken: false
      # Variables for each service would be taken for settings.
      enableServiceLinks: false
      terminationGracePeriodSeconds: 20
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
              app.kubernetes.io/name: orlop
              app.kubernetes.io/instance: orlop
        - maxSkew: 1
          topologyKey: topology.kubernetes.io/zone
          whenUnsatisfiable: ScheduleAnyway
          nodeTaintsPolicy: Honor
          labelSelector:
            matchLabels:
              app.kubernetes.io/name: orlop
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
                    app.kubernetes.io/name: orlop
                    app.kubernetes.io/instance: orlop
      containers:
        - name: orlop
          image: "orlop:0.1.0"
          imagePullPolicy: IfNotPresent
          args:
            - serve
            - --name=$(POD_NAME)
            - --engine=tikv
            - --pd-endpoints=basic-pd.tikv:2379
            - "--initial-partition-splits=kubernetes"
            - --listen-client-urls=http://0.0.0.0:2379
            - --advertise-client-urls=http://$(POD_NAME).orlop-peers.orlop.svc.cluster.local:2379
            - --listen-peer-urls=http://0.0.0.0:2380
            - --advertise-peer-urls=http://$(POD_NAME).orlop-peers.orlop.svc.cluster.local:2380
            # In the clear: who probes it has no certificate. No values are here, but names of namespaces and clients.
            - --listen-metrics-urls=http://0.0.0.0:2381
            # As kubeadm sets it for etcd: idle watches resume after a restart without a new list.
            - --watch-progress-notify-interval=5s
            - --log-format=json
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
              path: /readyz?exclude=linearizable_read&exclude=data_corruption
              port: metrics
            # Clients and the other servers learn the new address of one that is back before the next one goes. Not by
            # minReadySeconds: evictions do not heed that, nor do updates of parallel pods in some versions (kubernetes#119234).
            initialDelaySeconds: 35
            periodSeconds: 5
            timeoutSeconds: 5
            failureThreshold: 3
          lifecycle:
            preStop:
              sleep:
                seconds: 5
          resources:
            limits:
              memory: 1Gi
            requests:
              cpu: 100m
              memory: 256Mi
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]

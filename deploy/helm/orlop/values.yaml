# Orlop as a fleet over a TiKV cluster. Everything that can be set is here; what is not here is refused.

# Where TiKV's PD is, each as host:port. Has to be given.
pdEndpoints: []

# The prefix of all records in TiKV. Stores with different prefixes can share a cluster; data under one is not seen under
# another, so do not change it later.
keyPrefix: ""

# Where the keys of a new store are split into partitions, which the servers share: keys separated by commas, or `kubernetes` for
# events, leases, nodes, pods and the rest. Empty: one partition, with no gaps between revisions, until it is split. A store that
# exists keeps its partitions; an import or a restore has a flag of its own for them. `orlop export` takes several only while no server runs.
initialPartitionSplits: kubernetes

# What things are called: by the release and the chart, when both are empty.
nameOverride: ""
fullnameOverride: ""

image:
  repository: orlop
  # The chart's appVersion, when empty.
  tag: ""
  pullPolicy: IfNotPresent
imagePullSecrets: []

# How many servers. Any of them serves any client, and one leads: it numbers all writes. Three bear the loss of one while
# another one is being replaced.
replicas: 3

tls:
  # What clients see, and who is let in. The secret has tls.crt, tls.key, and in ca.crt the authority that signs the
  # certificates of clients. The certificate has to be for the names of both services: see deploy/README.md.
  client:
    enabled: true
    # <name>-client-tls, when empty.
    secretName: ""
  # Between the servers. The certificate has to be for *.<name>-peers.<namespace>.svc.<clusterDomain>, good for servers
  # and for clients, and ca.crt has to sign those of the servers and nothing else.
  # A server without one cannot follow a leader with one: after changing `enabled`, delete all pods at once.
  peer:
    enabled: true
    # <name>-peer-tls, when empty.
    secretName: ""
  # To PD and TiKV: off, as TiDB Operator sets its clusters up unless told otherwise.
  tikv:
    enabled: false
    # <name>-tikv-tls, when empty.
    secretName: ""

# Who may read and write which keys, by the name in the client's certificate: the text of a --client-permissions-file.
# Empty: whoever is let in may do everything.
permissions: ""

# Further flags of the server, such as --log-level=debug.
extraArgs: []

# What the servers listen on: "[::]" where a pod's first address is IPv6, also if it has one of IPv4 too.
listenAddress: 0.0.0.0
clusterDomain: cluster.local

# For how long a server that has started does not count as ready, so that an update or a drain waits before it takes the next one.
# Longer than the cluster's DNS remembers an address (30 s as kubeadm sets CoreDNS up), or a server that the others do not find yet
# may be the next leader. It serves under its own name meanwhile, but not behind the service. A single server does not wait,
# so a change of `replicas` to or from 1 restarts it.
readinessDelaySeconds: 35
# What a pod's readiness is asked at. Plain /readyz also takes a server that is cut off out of the service, but it fails on all of
# them while TiKV elects or the alarm CORRUPT is raised: and since Kubernetes 1.37 an update that is under way, or stuck,
# then replaces all at once.
readinessPath: /readyz?exclude=linearizable_read&exclude=data_corruption

# Memory: all keys are in it, the values' cache and the history (64 and 80 MiB, flags --cache-bytes and --history-bytes), and
# what requests take: up to --max-inflight-bytes-per-client (512 MiB) for each client's address, with no bound on their sum. There is
# no limit on the CPU: one that is reached delays the leader's heartbeats, and with them every write.
resources:
  requests:
    cpu: "1"
    memory: 2Gi
  limits:
    memory: 4Gi

# Servers on CPU load. More of them serve more reads and watches, and share the writes once the store has several partitions.
autoscaling:
  enabled: false
  minReplicas: 3
  maxReplicas: 9
  targetCPUUtilizationPercentage: 70

# How many servers may be away at a time, when nodes are drained.
podDisruptionBudget:
  enabled: true
  maxUnavailable: 1

networkPolicy:
  enabled: true
  # Who may connect as a client: NetworkPolicyPeers. Empty: every pod of the namespace.
  clients: []
  # Who may reach the port of metrics and health. It has /ui and /debug/state too, which name namespaces, clients and their
  # addresses. Empty: everybody who reaches the pod.
  metrics: []
  # Where PD and TiKV are. Empty: anywhere, on the ports below.
  tikv: []
  tikvPorts: [2379, 20160]
  # What else the servers may reach, such as a collector of traces: NetworkPolicyEgressRules.
  extraEgress: []

# For the Prometheus Operator, whose definitions have to be installed.
serviceMonitor:
  enabled: false
  interval: 30s
  labels: {}

# Before a server is told to stop, clients of the service have this long to learn of it; then it drains by itself, within
# 5 s.
preStopSeconds: 5
# Above preStopSeconds and 5 s of draining together: killing it earlier loses nothing that was acknowledged, but ends
# requests that could have been answered.
terminationGracePeriodSeconds: 20

serviceAccount:
  annotations: {}
podAnnotations: {}
podLabels: {}
nodeSelector: {}
tolerations: []
priorityClassName: ""

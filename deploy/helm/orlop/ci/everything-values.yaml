# Every value differs from the chart's own.
pdEndpoints: [pd-0.pd.tikv:2379, pd-1.pd.tikv:2379, pd-2.pd.tikv:2379]
keyPrefix: "cluster-a:"
initialPartitionSplits: /registry/leases/,/registry/pods/
nameOverride: store
fullnameOverride: store-a
image: {repository: registry.example/orlop, tag: 1.2.3, pullPolicy: Always}
imagePullSecrets: [{name: registry}]
tls:
  client: {enabled: true, secretName: clients}
  peer: {enabled: true, secretName: peers}
  tikv: {enabled: true, secretName: tikv}
permissions: |
  [kube-apiserver-etcd-client]
  read = ["/registry/", "compact_rev_key"]
  write = ["/registry/", "compact_rev_key"]
  admin = true
extraArgs: [--log-level=debug, --cache-bytes=268435456]
listenAddress: "[::]"
clusterDomain: cluster.example
readinessDelaySeconds: 65
readinessPath: /readyz
resources:
  requests: {cpu: "4", memory: 16Gi}
  limits: {memory: 16Gi}
autoscaling: {enabled: true, minReplicas: 5, maxReplicas: 11, targetCPUUtilizationPercentage: 60}
podDisruptionBudget: {enabled: true, maxUnavailable: 2}
networkPolicy:
  enabled: true
  clients: [{namespaceSelector: {matchLabels: {control-planes: "true"}}}]
  metrics: [{namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: monitoring}}}]
  tikv: [{namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: tikv}}}]
  tikvPorts: [2379, 20160, 20161]
  extraEgress: [{ports: [{port: 4317}]}]
serviceMonitor: {enabled: true, interval: 15s, labels: {release: prometheus}}
preStopSeconds: 10
terminationGracePeriodSeconds: 30
serviceAccount: {annotations: {example.org/owner: platform}}
podAnnotations: {example.org/scrape: "false"}
podLabels: {example.org/tier: store}
nodeSelector: {kubernetes.io/os: linux}
tolerations: [{key: dedicated, operator: Equal, value: store, effect: NoSchedule}]
priorityClassName: system-cluster-critical

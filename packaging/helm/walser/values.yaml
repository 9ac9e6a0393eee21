# docs/guide/kubernetes.md has the procedures. values.schema.json refuses unknown keys.
# In these comments, NAME is the prefix of all object names (see fullnameOverride).

image:
  repository: walser
  # The default is the chart's appVersion.
  tag: ""
  pullPolicy: IfNotPresent
  # Names of image pull Secrets.
  pullSecrets: []

# The number of nodes: 1, or at least 3. An upgrade to a lower number first moves all partition replicas off the surplus nodes.
replicas: 3
# For Argo CD and other tools that render without `lookup`: remove surplus nodes before each sync. Set it only after the first sync.
removeSurplusNodes: false

# The prefix of all object names. By default, it is derived from the release name.
fullnameOverride: ""
clusterDomain: cluster.local

# Kafka (9092) and HTTP (9644) are always on. All ports require TLS and authentication.
protocols:
  amqp: true              # 5671, for 0-9-1 and 1.0
  amqpManagement: false   # 15671
  amqpMetrics: false      # 15691
  mqtt: true              # 8883
  nats: true              # 4222
  rocketmq: true          # 8081
  rocketmqRemoting: true  # 9876
  stomp: true             # 61614

# Broker settings from docs/guide/configuration.md, such as `num.partitions: 6`. Put settings that are secret into extraEnv.
settings: {}

admin:
  # A Secret with the key `password`, for the user admin. If empty, the chart creates the Secret NAME-admin once.
  existingSecret: ""

# Choose at most one of authoritySecret, certificateSecret and certManager.
# If you choose none, the chart creates a certificate authority (CA) once.
tls:
  # A Secret with tls.key and tls.crt of a self-signed CA. Each node issues its own certificate with that CA.
  authoritySecret: ""
  # A Secret with tls.key, tls.crt and ca.crt. All nodes present this certificate. The guide lists the host names that it needs.
  certificateSecret: ""
  certManager:
    # Such as {name: company, kind: ClusterIssuer}. The issuer must fill ca.crt.
    issuerRef: {}
  # A Secret whose ca.crt the nodes trust, instead of the ca.crt beside their certificate. It can hold two CAs while the issuer changes.
  trustSecret: ""
  # Additional host names and IP addresses for the nodes' certificates.
  extraHosts: []
  # Replaces the chart's own CA in three upgrades: set trust, then sign, then finish. Empty leaves the CA unchanged.
  replaceAuthority: ""

# Each node's volume. Kubernetes refuses to change these values after the installation.
storage:
  size: 20Gi
  # Empty means the default storage class.
  className: ""

# A node derives its internal memory limits from the container's memory limit, and its number of threads from the CPU limit.
resources:
  requests: {cpu: 500m, memory: 1Gi}
  limits: {memory: 1Gi}

# Resources of the chart's hook jobs and of the backup job.
jobResources:
  requests: {cpu: 100m, memory: 128Mi}

rollout:
  # How long a stopping pod waits while a partition needs it. After this time, it stops anyway.
  waitSeconds: 3600
  # An upgrade fails unless the cluster can spare a node within this time. 0 turns this check off.
  checkSeconds: 60
  # How long a restarted node must be in sync before the next node stops. Older releases of Kubernetes ignore this (their issue 119234).
  # The stop hook protects the partitions in any case.
  minReadySeconds: 10

service:
  annotations: {}

# Access from outside Kubernetes. The Service NAME-outside serves all protocols.
# The Services NAME-0, NAME-1 and so on each connect Kafka clients to one node.
external:
  enabled: false
  # LoadBalancer or NodePort.
  type: LoadBalancer
  # The host name under which clients reach NAME-outside.
  host: ""
  # The address of each node. {node} stands for its number, and {hostIP} for the address of its machine.
  # Examples: walser-{node}.example.com with 9094, or {hostIP} with 3190{node} for NodePort.
  nodeHost: ""
  nodePort: "9094"
  # Annotations for all external Services. In a node's Service, {node} stands for the node's number.
  annotations: {}
  # The networks that may connect to the load balancers.
  sourceRanges: []

zones:
  # Spreads the pods over zones, and makes each pod's zone its rack.
  enabled: false
  # Kubernetes 1.35 gives each pod the label topology.kubernetes.io/zone. Set this if an older cluster adds that label too.
  podsHaveLabel: false

# The object storage and its credentials, for tiered storage and for backups.
s3:
  region: ""
  # Empty means Amazon S3.
  endpoint: ""
  # `path` or `virtual`: whether a request has the bucket's name in its path or in its host name. Empty chooses by the endpoint.
  addressing: ""
  # A Secret whose ca.crt verifies the endpoint. If empty, the public CAs do.
  caSecret: ""
  # `environment` uses the keys in existingSecret, or a web identity. `instance` asks the machine's metadata service.
  credentials: environment
  # A Secret with AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY.
  existingSecret: ""

tieredStorage:
  # Set s3://BUCKET/PREFIX to turn on tiered storage.
  url: ""
  # A Secret with the key `password`, which shows that this cluster owns the bucket. If empty, the chart creates the Secret NAME-owner once.
  existingSecret: ""

backup:
  # Set s3://BUCKET/PREFIX to turn on scheduled backups.
  url: ""
  schedule: "17 2 * * *"
  timeZone: Etc/UTC
  keep: {daily: 7, weekly: 4, monthly: 0}
  # Further variables for the job, such as HTTPS_PROXY.
  extraEnv: []
  # A Secret with the key `password`, which encrypts the backups' metadata. If empty, the chart creates the Secret NAME-backup once.
  existingSecret: ""

monitoring:
  # Creates the user monitor, which may only describe the cluster, its topics and its groups.
  enabled: false
  # A Secret with `username: monitor` and a `password`. If empty, the chart creates the Secret NAME-monitor once.
  existingSecret: ""
  # podMonitor and alerts need the Prometheus Operator.
  podMonitor: true
  alerts: true
  # The labels by which your Prometheus selects the PodMonitor and the PrometheusRule.
  labels: {}
  interval: 30s
  # How detailed the metrics are: node, topics or partitions.
  view: topics

serviceAccount:
  # For example, the annotation with the role of a web identity.
  annotations: {}

# Set runAsUser, runAsGroup and fsGroup to null where the platform assigns them.
podSecurityContext:
  runAsNonRoot: true
  runAsUser: 65532
  runAsGroup: 65532
  fsGroup: 65532
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: {type: RuntimeDefault}

# nodeSelector and tolerations apply to the nodes and to the jobs.
nodeSelector: {}
tolerations: []

# The following values apply only to the nodes.
affinity: {}
priorityClassName: ""
podAnnotations: {}
podLabels: {}
extraEnv: []
extraVolumes: []
extraVolumeMounts: []

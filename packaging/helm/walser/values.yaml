# docs/guide/kubernetes.md has the procedures. values.schema.json refuses unknown keys.

image:
  repository: walser
  # The default is the chart's appVersion.
  tag: ""
  pullPolicy: IfNotPresent
  # Names of secrets.
  pullSecrets: []

# One node, or at least three. An upgrade to a lower number first moves all replicas off the surplus nodes.
replicas: 3
# For tools that render without `lookup`: remove surplus nodes before each sync. Set it only after the first one.
removeSurplusNodes: false

# The beginning of all names. The default follows from the release's name.
fullnameOverride: ""
clusterDomain: cluster.local

# Kafka (9092) and HTTP (9644) are always on. All ports demand TLS and a login.
protocols:
  amqp: true              # 5671, for 0-9-1 and 1.0
  amqpManagement: false   # 15671
  mqtt: true              # 8883
  nats: true              # 4222
  rocketmq: true          # 8081
  rocketmqRemoting: true  # 9876
  stomp: true             # 61614

# Any of docs/guide/configuration.md, such as `num.partitions: 6`. Put secret ones into extraEnv.
settings: {}

admin:
  # A secret with the key `password`, for the user admin. Without it, the chart makes NAME-admin once.
  existingSecret: ""

# Choose at most one of authoritySecret, certificateSecret and certManager. Without any, the chart makes an authority once.
tls:
  # A secret with tls.key and tls.crt of a self-signed authority. Each node issues its own certificate with it.
  authoritySecret: ""
  # A secret with tls.key, tls.crt and ca.crt, which all nodes show. The guide lists the names that it needs.
  certificateSecret: ""
  certManager:
    # Such as {name: company, kind: ClusterIssuer}. The issuer has to fill ca.crt.
    issuerRef: {}
  # More host names and addresses for the certificates.
  extraHosts: []
  # Replaces the chart's own authority in three upgrades: trust, sign, finish. Empty leaves the authority as it is.
  replaceAuthority: ""

# Kubernetes refuses a later change of these.
storage:
  size: 20Gi
  # Empty means the default class.
  className: ""

# A node sizes its budgets from the memory limit, and its threads from the CPU limit.
resources:
  requests: {cpu: 500m, memory: 1Gi}
  limits: {memory: 1Gi}

# Of the chart's hooks and of the backup.
jobResources:
  requests: {cpu: 100m, memory: 128Mi}

rollout:
  # How long a stopping pod waits while a partition needs it. Afterwards it stops all the same.
  waitSeconds: 3600
  # How long an upgrade waits until the cluster can spare a node, before it fails. 0 turns this check off.
  checkSeconds: 60
  # How long a restarted node has to be in sync before the next one stops.
  minReadySeconds: 10

service:
  annotations: {}

# Access from outside Kubernetes. NAME-outside has all protocols, and NAME-0, NAME-1 and so on lead Kafka clients to one node.
external:
  enabled: false
  # LoadBalancer or NodePort.
  type: LoadBalancer
  # The name under which clients reach NAME-outside.
  host: ""
  # The address of each node. {node} stands for its number, and {hostIP} for the address of its machine.
  # Examples: walser-{node}.example.com with 9094, or {hostIP} with 3190{node} for NodePort.
  nodeHost: ""
  nodePort: "9094"
  # For all these Services. In those of the nodes, {node} stands for the number.
  annotations: {}
  # The networks that a load balancer admits.
  sourceRanges: []

zones:
  # Spreads the pods over zones, and makes each pod's zone its rack.
  enabled: false
  # Kubernetes 1.35 gives each pod the label topology.kubernetes.io/zone. Set this if an older cluster does so too.
  podsHaveLabel: false

# The server and the login for tiered storage and for backups.
s3:
  region: ""
  # Empty means Amazon.
  endpoint: ""
  # `environment` takes the keys below or a web identity, and `instance` asks the machine's metadata service.
  credentials: environment
  # A secret with AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY.
  existingSecret: ""

tieredStorage:
  # s3://BUCKET/PREFIX turns it on.
  url: ""

backup:
  # s3://BUCKET/PREFIX turns it on.
  url: ""
  schedule: "17 2 * * *"
  timeZone: Etc/UTC
  keep: {daily: 7, weekly: 4, monthly: 0}
  # A secret with the key `password`, which encrypts the metadata. Without it, the chart makes NAME-backup once.
  existingSecret: ""

monitoring:
  # Creates the user monitor, which may only describe the cluster, its topics and its groups.
  enabled: false
  # A secret with `username: monitor` and a `password`. Without it, the chart makes NAME-monitor once.
  existingSecret: ""
  # These two need the Prometheus Operator.
  podMonitor: true
  alerts: true
  # The labels by which your Prometheus selects them.
  labels: {}
  interval: 30s
  # node, topics or partitions.
  view: topics

serviceAccount:
  # Such as the role of a web identity.
  annotations: {}

# Set runAsUser, runAsGroup and fsGroup to null where the platform assigns them.
podSecurityContext:
  runAsNonRoot: true
  runAsUser: 65532
  runAsGroup: 65532
  fsGroup: 65532
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: {type: RuntimeDefault}

# These two apply to the jobs as well.
nodeSelector: {}
tolerations: []

# These apply to the nodes only.
affinity: {}
priorityClassName: ""
podAnnotations: {}
podLabels: {}
extraEnv: []
extraVolumes: []
extraVolumeMounts: []

# The settings of the chart. See docs/operations/kubernetes.md for the procedures.

# The name of the objects, and the prefix of the node ids. Default: the name of the release, called NAME below.
fullnameOverride: ""

image:
  repository: quorate
  # Default: the chart's appVersion.
  tag: ""
  pullPolicy: IfNotPresent
imagePullSecrets: []

# The number of pods. Those beyond initialReplicas wait until `quorate layout change` adds them to the cluster.
replicas: 3
# The number of nodes that create the cluster, and are listed in nodes.json. It cannot be changed later. With 1, the cluster cannot grow.
initialReplicas: 3
# Whether those nodes form replica groups: see docs/operations/replica-groups.md. It cannot be changed later, except with `quorate layout change`.
groups: false

# The volume of each node. Kubernetes does not allow changes to these settings.
storage:
  size: 20Gi
  # Default: the default storage class.
  className: ""

# In all `resources`, the memory request defaults to the memory limit. A node sizes its index and buffers by that limit.
resources:
  requests: {cpu: 500m}
  limits: {memory: 2Gi}

# Further fields of nodes.json: see docs/reference/configuration.md. Those for addresses and credentials come from the chart.
config:
  shutdown_delay_s: 5
# Further environment variables of the nodes, such as [{name: QUORATE_THREADS, value: "2"}].
env: []

redis:
  enabled: true

# An existing Secret with the key `secret`, and the token files. Default: NAME.
secretName: ""

tokens:
  # Requires the keys operator.token and monitoring.token in the Secret. The operator token is also a client token.
  enabled: true
  # Each `file` is a key of the Secret. An entry can also have `read_only` and `key_prefix`.
  clients:
    - {name: client, file: client.token}

tls:
  enabled: true
  # An existing Secret. Default: NAME-tls.
  secretName: ""
  # Its keys. Each node replaces {id} with the name of its pod.
  cert: "{id}.crt"
  key: "{id}.key"
  ca: ca.crt

networkPolicy:
  enabled: true
  # The NetworkPolicy peers that may connect to the HTTP and Redis ports. An empty list allows none.
  clients:
    - podSelector: {matchLabels: {quorate-client: "true"}}
  # The peers that may connect only to the HTTP port, such as Prometheus.
  monitoring: []
  # The pods may connect only to the nodes and to port 53. These egress rules are added, for example for DNS on another port.
  egress: []

# The Service for clients.
service:
  type: ClusterIP
  annotations: {}
clusterDomain: cluster.local

# Each is `required`, `preferred` or `none`. With `zones: required`, pods run only on machines that have a zone label.
spread:
  hosts: required
  zones: preferred

# kubernetes-rollout waits this long after each pod. Keep it above the time for which your DNS caches addresses.
minReadySeconds: 35
# Keep this well above config.shutdown_delay_s.
terminationGracePeriodSeconds: 90
podAnnotations: {}

# These apply to all pods.
nodeSelector: {}
tolerations: []
priorityClassName: ""
podSecurityContext:
  runAsNonRoot: true
  runAsUser: 65532
  runAsGroup: 65532
  fsGroup: 65532
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: {type: RuntimeDefault}
# The volume at /tmp, where imports and backups keep scratch files. For a restore that exceeds the machine's disk, set
# emptyDir to null, and use an `ephemeral` volume.
tmpVolume:
  emptyDir: {}

# Keeps the archive and the scheduled backups in an S3-compatible bucket, instead of on volumes.
bucket:
  # s3://BUCKET/PREFIX. The archive is in PREFIX/archive, and the backups are in PREFIX/backups.
  url: ""
  region: ""
  # The URL of another store than Amazon S3.
  endpoint: ""
  # An existing Secret whose keys become variables, such as AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY.
  secretName: ""
  # Alternatively, an existing service account that has a role for the bucket.
  serviceAccountName: ""
  # An existing ConfigMap with the key ca.crt, for a store with a private CA.
  caConfigMap: ""
  # The egress rules for the follower and the Jobs. The port of `endpoint` is added. The two addresses provide the credentials
  # of a pod and of an instance.
  egress:
    - ports: [{port: 443}]
    - to: [{ipBlock: {cidr: 169.254.170.23/32}}, {ipBlock: {cidr: 169.254.169.254/32}}]
      ports: [{port: 80}]

encryption:
  # The public keys of age-keygen for which the archive and the scheduled backups are encrypted.
  recipients: []

# Runs `quorate backup --follow`, which keeps an archive from which any recent second can be restored.
follower:
  enabled: true
  # The number of daily bases to keep.
  keep: 7
  # Default: the chart creates the claim NAME-archive, which `helm uninstall` does not delete.
  existingClaim: ""
  storage: {size: 100Gi, className: ""}
  resources:
    requests: {cpu: 100m}
    limits: {memory: 1Gi}

# Runs `quorate backup --all` on a schedule.
backup:
  enabled: false
  schedule: "17 0 * * *"
  keep: 7
  # Default: the chart creates the claim NAME-backups, which `helm uninstall` does not delete.
  existingClaim: ""
  storage: {size: 100Gi, className: ""}
  resources:
    requests: {cpu: 100m}
    limits: {memory: 1Gi}

# The Job NAME-restore, which is rendered if asOf or file is set. Pass these to `helm template`, and not to `helm upgrade`.
restore:
  # The time to restore from the follower's archive, or `latest`.
  asOf: ""
  # Alternatively, the name of a scheduled backup.
  file: ""
  # Default: the bucket, or the claim of the follower or of the scheduled backups.
  claim: ""
  # An existing Secret with the private keys of age-keygen in its key `identity`. Only this Job gets them.
  identitySecretName: ""
  # These are the options of `quorate import`.
  overwrite: false
  dryRun: false
  prefix: ""
  db: null
  resources:
    requests: {cpu: 500m}
    limits: {memory: 2Gi}

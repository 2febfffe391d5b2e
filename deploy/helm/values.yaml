# The settings of the chart. See docs/operations/kubernetes.md for the procedures.

# For the `condition` of a parent chart. This chart ignores it.
enabled: true

# The name of the objects, and the prefix of the node ids, called NAME below. It cannot be changed later.
# Default: the name of the release, or RELEASE-quorate if this chart is a dependency.
fullnameOverride: ""
# Replaces `quorate` in the default name and in the selectors of a dependency. It cannot be changed later.
nameOverride: ""
# Further labels of all objects and pods.
commonLabels: {}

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
  # With `plain`, requests are last-write-wins, and can continue on a sloppy quorum. By default, they are linearizable or fail.
  # consistency: plain

redis:
  enabled: true

# An existing Secret with the key `secret`, and the token files. Default: NAME.
secretName: ""

tokens:
  # Requires the keys operator.token and monitoring.token in the Secret. The operator token is also a client token.
  # With false, anyone who can reach a node can read and write all data.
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

# With OnDelete, a change restarts no node until you run deploy/kubernetes-rollout.
updateStrategy: RollingUpdate
# How long the node of a deleted pod keeps running while the cluster cannot spare it. 0 removes the preStop hook.
preStopWaitSeconds: 1800
# The pause after each pod of a rollout. Keep it above the time for which your DNS caches addresses.
minReadySeconds: 35
# The time that a node gets after the hook. Keep this well above config.shutdown_delay_s.
terminationGracePeriodSeconds: 90

# These apply to the pods of the nodes. `follower`, `backup` and `restore` take the same values for theirs.
podLabels: {}
podAnnotations: {}
# This is added to the chart's own rules, such as those of `spread`.
affinity: {}
# Further environment variables, such as [{name: QUORATE_THREADS, value: "2"}].
env: []
envFrom: []
initContainers: []
extraContainers: []
extraVolumes: []
extraVolumeMounts: []

# The service account of all pods. It needs no permissions.
serviceAccount:
  create: false
  # Default: NAME if it is created, or else the namespace's default account.
  name: ""
  annotations: {}
  # Whether the pods get its token, for example for an extra container.
  automount: false

# These apply to all pods. `follower`, `backup` and `restore` can replace the first three, and take a `serviceAccountName`.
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

# For the Prometheus operator. networkPolicy.monitoring must select Prometheus.
serviceMonitor:
  enabled: false
  # The labels by which Prometheus selects it, such as {release: kube-prometheus-stack}.
  labels: {}
  interval: ""
  scrapeTimeout: ""
  # The `name` and `key` of a Secret with one token and no line break. Default: monitoring.token, or without tokens the cluster secret.
  token: {}
  relabelings: []
  metricRelabelings: []
# The alerts of deploy/alerts.yaml. They cover all clusters that a Prometheus scrapes, so enable them in one release.
prometheusRule:
  enabled: false
  labels: {}

# Keeps the archive and the scheduled backups in an S3-compatible bucket, instead of on volumes.
bucket:
  # s3://BUCKET/PREFIX. The archive is in PREFIX/archive, and the backups are in PREFIX/backups.
  url: ""
  region: ""
  # The URL of another store than Amazon S3.
  endpoint: ""
  # If `endpoint` names a Service, the port of its pods, as a number or a name. Without it, the NetworkPolicy lets the follower and
  # the Jobs connect to all pods in the namespace of that Service.
  targetPort: ""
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
  podLabels: {}
  podAnnotations: {}
  affinity: {}
  env: []
  envFrom: []
  initContainers: []
  extraContainers: []
  extraVolumes: []
  extraVolumeMounts: []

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

# The restore Job, which is rendered if asOf or file is set. A cluster runs each combination of id, asOf, file, overwrite, prefix
# and db at most once, however often the Job is created. With another bucket.url or claim, the Job then fails.
restore:
  # Any text, such as a ticket number. Change it to repeat a restore. Without it, `helm upgrade` fails, and the Job's name is
  # always NAME-restore, so that it cannot be applied again with another image.
  id: ""
  # The time to restore from the follower's archive, or `latest`.
  asOf: ""
  # Alternatively, the name of a scheduled backup.
  file: ""
  # Default: the bucket, or the claim of the follower or of the scheduled backups.
  claim: ""
  # An existing Secret with the private keys of age-keygen in its key `identity`. Only this Job gets them.
  identitySecretName: ""
  # These are the options of `quorate import`. A cluster that has keys needs overwrite or merge.
  overwrite: false
  merge: false
  dryRun: false
  prefix: ""
  db: null
  # The doubts about the data to continue despite, such as [edited-backup].
  accept: []
  resources:
    requests: {cpu: 500m}
    limits: {memory: 2Gi}

# The number of nodes, from 1 to 9. Three tolerate one failure, and five tolerate two. Change it with
# `helm upgrade`, which removes the members before their pods; `kubectl scale` does not. The limit is the
# number of certificates that are generated in advance, so that scaling restarts no pod.
replicas: 3

# The number of shards, from 1 to 32, each with `replicas` nodes in a StatefulSet NAME-s0, NAME-s1 and so
# on. With more than one, applications need a Redis Cluster client that reaches the pods. It cannot be
# changed later; docs/operate/reshard.md moves the data to another release. The limit keeps the
# generated certificates within one Secret.
shards: 1

# Makes an unsharded release behave like a shard, with --routing redirect and --strict-slots. Applications
# then need a Redis Cluster client. Set it to reshard from or to this release.
clusterMode: false

# The name of the StatefulSet and the client Service, at most 30 characters. The default is derived
# from the release's name. It cannot be changed later, because node IDs contain it.
fullnameOverride: ""

# One release for each site, with the same password, CA and `shards`; see
# docs/reference/helm-chart.md. No value changes when the sites exchange their roles.
site:
  # Such as `east`. It can be added to a running release.
  name: ""
  # Installs this release as a standby of the site in `join`. Its objects and node IDs are named
  # NAME-SITE, so neither this nor `name` can be changed later.
  standby: false
  # Both sites reach each pod at POD.DOMAIN, on ports 7001, 8001 and 9001, even while it is not ready.
  # Here and in `join`, {shard} stands for the shard's number.
  domain: ""
  # Pods of the other site, such as ["https://raftkv-0.east.example.com:8001"], or with shards
  # ["https://raftkv-s{shard}-0.east.example.com:8001"]. With this, empty pods never found or restore
  # a cluster.
  join: []
  # A Service for each pod, if the sites cannot reach each other's pods directly.
  podServices:
    enabled: false
    type: LoadBalancer
    # {host} stands for POD.DOMAIN, and {pod} for the pod's name.
    annotations: {}

image:
  # Build it from docs/deploy/Dockerfile.
  repository: raftkv
  # The default is the chart's appVersion.
  tag: ""
  pullPolicy: IfNotPresent
imagePullSecrets: []

auth:
  # A Secret whose key `password` is the password of the user `default`. Without one, the chart
  # generates NAME-password.
  existingSecret: ""

# Without `existingSecret` or `certManager`, the chart generates a CA and the certificates.
tls:
  # Further DNS names at which clients reach the nodes.
  extraHosts: []
  # The lifetime of generated certificates.
  days: 3650
  # Raise this to replace the generated certificates and restart the pods. The CA stays.
  generation: 1
  # A Secret with the ca.pem and ca.key that sign them, such as a copy of another site's NAME-ca.
  caSecret: ""
  # A Secret with ca.pem, and with POD.pem and POD.key for each pod, as `raftkv certs` writes them.
  # Restart the pods after you change it.
  existingSecret: ""
  # One Certificate for each pod, renewed without a restart. A sidecar without a port hands the node
  # its own key, and can read the others. Needs cert-manager and Kubernetes 1.29.
  certManager:
    enabled: false
    # An issuer that fills in ca.crt, such as {kind: ClusterIssuer, name: internal}. Whoever can use
    # it can act as a node. Without one, the chart creates a CA for this release.
    issuerRef: {}
    duration: 2160h

# The size and the class cannot be changed here later; edit the claims instead. Claims are kept after
# scaling down and after `helm uninstall`.
persistence:
  size: 10Gi
  storageClass: ""

# A node derives maxmemory and its buffer sizes from the memory limit: 1 GiB gives a maxmemory of
# 332 MiB, and is also requested. There is no CPU limit, because throttling delays heartbeats.
resources:
  requests: {cpu: 500m}
  limits: {memory: 1Gi}

# The keys that may be evicted at maxmemory; see docs/reference/limits.md#cache.
# No other key ever is.
cache:
  # Literal key prefixes, in every database, such as ["page:", "thumbnail:"].
  prefixes: []
  # Whole databases, such as [1].
  databases: []

# Spreading pods evenly over zones, and one to a machine, is `preferred`, so that a test cluster with
# one machine works. In production, make it `required`.
spread:
  zones: preferred
  machines: preferred

podDisruptionBudget:
  enabled: true

service:
  type: ClusterIP
  annotations: {}

# Scheduled backups of each node; see docs/operate/backup.md.
backup:
  enabled: true
  # s3://BUCKET/PREFIX, which uses the endpoint, the credentials and the key under `archive`. The
  # default is /var/lib/raftkv/backups on each node's volume, which is lost with that volume.
  url: ""
  interval: 1h
  retain: 24

# Continuous archiving for point-in-time recovery; see docs/operate/archive.md.
# Set `url` or `existingClaim`.
archive:
  # s3://BUCKET/PREFIX, with a prefix of its own for each release.
  url: ""
  # A ReadWriteMany claim for an archive in a directory.
  existingClaim: ""
  # For a store other than AWS, such as https://s3.example.com.
  endpoint: ""
  region: ""
  # A Secret with AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY. A web identity needs only
  # `serviceAccountName`.
  credentialsSecret: ""
  # Takes credentials from the cloud's metadata service instead.
  instanceCredentials: false
  # A Secret whose key `key` encrypts the archive and backups. Without one, the chart generates
  # NAME-archive-key for an archive or a `backup.url`. Keep a copy outside the cluster.
  keySecret: ""
  # With false, the chart generates no key, and whoever can read the store can read the data.
  encrypt: true
  retain: 7d
  # If all volumes are empty, restores the end of the archive. Otherwise the nodes wait.
  restore: false

# These need the Prometheus operator.
metrics:
  serviceMonitor:
    enabled: false
    # The labels by which your Prometheus selects it.
    labels: {}
    interval: 15s
    # A Secret whose key `token` is USER:PASSWORD, for a user who may run INFO. Without one,
    # the chart generates NAME-metrics, and creates the user `raftkv-metrics` through an ACL file.
    existingSecret: ""
  # The rules of docs/monitoring/alerts.yml. They cover all clusters, so one release is enough.
  prometheusRule:
    enabled: false
    labels: {}

# Runs the pods without their nodes, for `raftkv restore` and `raftkv recover`.
maintenance: false

# An upgrade is refused while a voter is down, if replacing another pod would lose the quorum. Set this
# for an upgrade that repairs the voter, and unset it afterwards.
allowQuorumLoss: false

# Further settings, such as [{name: RAFTKV_LOG_FORMAT, value: json}]; see `raftkv serve --help`.
extraEnv: []
extraVolumes: []
extraVolumeMounts: []

# These also apply to the pod of the hook that changes the members.
podAnnotations: {}
podLabels: {}
# On OpenShift, set runAsUser, runAsGroup and fsGroup to null.
podSecurityContext:
  runAsNonRoot: true
  runAsUser: 10001
  runAsGroup: 10001
  fsGroup: 10001
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile:
    type: RuntimeDefault
# An existing ServiceAccount. The nodes do not call the Kubernetes API.
serviceAccountName: ""
priorityClassName: ""
nodeSelector: {}
tolerations: []
affinity: {}
clusterDomain: cluster.local

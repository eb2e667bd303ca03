# docs/helm.md explains the chart.

# Required: an image from contrib/Dockerfile, with a tag that names the build.
image: ""
imagePullSecrets: []

# 1, 3, 5, 7 or 9. docs/helm.md explains how to change it later.
members: 3
shrinkFrom: 0  # the former number, to confirm that you have removed the surplus members

# The DNS suffix of the Services' full names. For a release kv, the certificates are valid for kv-client, kv and the
# pod's kv-N.kv, each also with .NAMESPACE, .NAMESPACE.svc and .NAMESPACE.svc.cluster.local.
clusterDomain: cluster.local

# The size and class of the members' volumes. An empty class means the default. The default quota of 2 GiB needs 8Gi;
# for other quotas, see `tkv help maintenance`.
volume:
  size: 10Gi
  storageClass: ""

# If a Secret is set, the chart runs one member and its standby on PostgreSQL or MySQL instead, without volumes.
postgresql:
  secret: ""
  key: uri  # its entry with the database's URL

certificates:
  # Additional host names or IP addresses at which clients reach the members. An upgrade adds them to the
  # certificates. Each member advertises them and the clients' Service, so `tkv … --cluster` reaches some members more
  # than once.
  extraHosts: []
  # A Secret with ca.crt and ca.key from `tkv certs create`. By default, the chart creates one. A member with a standby
  # on PostgreSQL uses it only to restore a backup that has no CA.
  caSecret: ""
  # If a name is set, cert-manager issues and renews the certificates instead, and there are no invitations. Choose this
  # at install time. The issuer has to provide ca.crt. Use a CA issuer for this release alone, because anyone with a
  # certificate from it can connect, even as a member.
  issuerRef:
    name: ""
    kind: Issuer
  # The CAs that give pods certificates with SPIFFE IDs, for --workload-ca-file. They must be separate from issuerRef.
  workloadCA:
    configMap: ""  # an existing ConfigMap; members reload it when it changes
    key: ca.crt  # its entry with the CAs' certificates, in PEM or as a SPIFFE bundle, such as SPIRE's bundle.spiffe

# Automatic backups, to an existing PersistentVolumeClaim that all pods can mount (ReadWriteMany), or to a bucket.
backup:
  claim: ""
  bucket: ""  # s3://BUCKET/PREFIX; the image needs twistedkv[s3]
  secret: ""  # an existing Secret with environment variables, such as AWS_ACCESS_KEY_ID and AWS_ENDPOINT_URL
  every: 1h
  keep: 24  # or a list such as 24,7d,4w

# Encryption at rest. Encrypted backups include the CA.
encryption:
  secret: ""  # an existing Secret; keep a copy outside the Kubernetes cluster
  key: keys  # its entry with the keys

# Restores a backup into empty volumes, or into an empty database. The pods record each used id in the directory
# "restores" next to their backups, or in restore.from if they write none. A pod that has data records the id as used,
# too.
restore:
  id: ""  # a name for this restore, such as today's date. Each name works only once.
  from: ""  # s3://BUCKET/PREFIX or a mounted directory; by default, backup.bucket or backup.claim
  at: ""  # a time such as 2026-12-17T14:00Z, in UTC if it has no zone; by default, the latest point in time
  index: 0  # a Raft log index, instead of a time
  series: ""  # needed if the backups have several histories; the first pod then exits, and its log lists them
  # Confirms that clients will need new certificates, if the backup contains no CA and the old one is lost. The new CA
  # must not be older than the restored point in time, because it could be one that the cluster has rotated out.
  newCA: false
  bumpRevision: null  # by default, the revision is raised so that clients reload; 0 keeps the history of the keys

# The pods' service account, for example for a cloud role that replaces backup.secret. It needs no permissions in
# Kubernetes, and Kubernetes' own token is not mounted.
serviceAccount:
  create: false
  name: ""  # by default, the release's name if the chart creates it, or else the namespace's default account
  annotations: {}

# These need the Prometheus Operator.
monitoring:
  podMonitor: false  # lets Prometheus scrape the pods
  # Rules for a PrometheusRule: --set-file monitoring.alerts=contrib/alerts.yml. They cover all clusters, so set this
  # for one release only.
  alerts: ""
  labels: {}  # labels by which your Prometheus selects both

# At this percentage of the database's quota, the oldest history is deleted, so that writes can continue. 80 is
# recommended. The default is 0, which disables it, so that an upgrade deletes nothing.
autoCompactionThreshold: 0

# Additional options for twistedkv, such as --auto-compaction-retention=1h.
extraArgs: []
# Additional entries for the container's env and volumeMounts, and for the pod's volumes, for example for a bucket's CA
# and AWS_CA_BUNDLE.
extraEnv: []
extraVolumeMounts: []
extraVolumes: []

# Lets Kubernetes evict only as many pods at a time as the cluster can tolerate. A single member has no budget, and is
# unavailable while its pod is replaced.
disruptionBudget: true

# Timings and thresholds of the probes. Startup may take ten minutes, because a member first loads all keys. A pod that
# has waited or restored has already passed its startup probe. If its member then needs longer than the liveness probe
# allows, it is restarted once; raise liveness.failureThreshold to avoid that.
probes:
  startup: {periodSeconds: 2, failureThreshold: 300, timeoutSeconds: 5}
  liveness: {periodSeconds: 10, failureThreshold: 6, timeoutSeconds: 5}
  readiness: {periodSeconds: 5, failureThreshold: 3, timeoutSeconds: 5}

# To limit a member's memory, add `limits: {memory: 1Gi}`, and request the same amount. The member reads the limit at
# its start, and sizes its value cache and buffers to fit. All keys stay in memory, so allow 256Mi, plus 300Mi for each
# million keys of 50 bytes. Values need not fit. See docs/limits.md.
resources:
  requests: {cpu: 100m, memory: 256Mi}
# The image runs as any user. OpenShift assigns the IDs, so set runAsUser and fsGroup to null there.
podSecurityContext:
  runAsNonRoot: true
  runAsUser: 1000
  fsGroup: 1000
  fsGroupChangePolicy: OnRootMismatch  # otherwise each start makes the private keys readable for the group
  seccompProfile: {type: RuntimeDefault}
podAnnotations: {}
# False adds annotations that make the sidecars of Istio and Linkerd skip port 2380, and true omits them. By default, an
# installation adds them, and an upgrade changes nothing; see docs/helm.md.
peerPortInMesh: null
priorityClassName: ""
nodeSelector: {}
tolerations: []
affinity: {}  # by default, the pods prefer different nodes

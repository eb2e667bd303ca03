# docs/helm.md explains the chart.

# Required: an image from contrib/Dockerfile, with a tag that names the build.
image: ""
imagePullSecrets: []

# The size and class of the three members' volumes. An empty class means the default.
volume:
  size: 10Gi
  storageClass: ""

# With a Secret here, the chart runs one member and its standby on PostgreSQL instead, without volumes.
postgresql:
  secret: ""
  key: uri  # its entry with the database's URL

certificates:
  # More host names or IPv4 addresses at which clients reach the members.
  extraHosts: []
  # A Secret with ca.crt and ca.key from `tkv certs create`, for three members. By default, the chart creates one.
  caSecret: ""
  # With a name here, cert-manager issues the certificates instead. The issuer has to provide ca.crt.
  issuerRef:
    name: ""
    kind: Issuer

# Automatic backups, to an existing PersistentVolumeClaim that all pods can mount (ReadWriteMany), or to a bucket.
backup:
  claim: ""
  bucket: ""  # s3://BUCKET/PREFIX; the image needs twistedkv[s3]
  secret: ""  # an existing Secret whose keys are variables, such as AWS_ACCESS_KEY_ID and AWS_ENDPOINT_URL
  every: 1h
  keep: 24  # or a list such as 24,7d,4w

# These need the Prometheus Operator.
monitoring:
  podMonitor: false
  alerts: ""  # rules for a PrometheusRule: --set-file monitoring.alerts=contrib/alerts.yml
  labels: {}  # by which your Prometheus selects both

# More options for twistedkv, such as --auto-compaction-retention=1h.
extraArgs: []

# Lets Kubernetes evict only one pod at a time.
disruptionBudget: true

# Timings and thresholds of the probes. A start may take ten minutes, because a member first loads all keys.
probes:
  startup: {periodSeconds: 2, failureThreshold: 300, timeoutSeconds: 5}
  liveness: {periodSeconds: 10, failureThreshold: 6, timeoutSeconds: 5}
  readiness: {periodSeconds: 5, failureThreshold: 3, timeoutSeconds: 5}

resources:
  requests: {cpu: 100m, memory: 256Mi}
podSecurityContext:
  runAsNonRoot: true
  runAsUser: 1000
  fsGroup: 1000
  fsGroupChangePolicy: OnRootMismatch  # otherwise each start makes the private keys readable for the group
  seccompProfile: {type: RuntimeDefault}
podAnnotations: {}
priorityClassName: ""
nodeSelector: {}
tolerations: []
affinity: {}  # by default, the pods prefer different nodes

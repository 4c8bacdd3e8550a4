# docs/operate/kubernetes.md explains how to install and operate this chart. NAME is the release name.

# For a parent chart whose dependency has "condition: highwater.enabled". Without that condition,
# false is an error, because it would not disable the chart.
enabled: true

image:
  # Required. Build the image from cluster/deploy/Containerfile, and push it to your registry.
  repository: ""
  # Set this. The default is the chart's appVersion, so any upgrade with a newer chart would also
  # restart the pods, even a scale-down.
  tag: ""
  pullPolicy: IfNotPresent
  # Names of Secrets with registry credentials.
  pullSecrets: []

# The number of nodes: 3, 5 or 7. Lower it by one step at a time, and change nothing else in the
# same upgrade.
replicas: 3

# An existing Secret with the keys admin.token and cluster.secret. Default: NAME-auth.
authSecret: ""

# If neither existingSecret nor issuerRef is set, Helm generates a CA and a certificate that are
# valid for 10 years. It keeps the CA's key in the Secret NAME-tls-ca, which no pod mounts.
tls:
  # An existing Secret with the keys tls.crt, tls.key and ca.crt.
  existingSecret: ""
  # A cert-manager issuer that provides ca.crt, for example {name: my-ca, kind: ClusterIssuer}.
  issuerRef: {}
  # More host names or IP addresses for the certificate. A generated certificate gets them only when
  # it is created.
  extraNames: []

# Kubernetes does not allow changes to these values after the installation.
storage:
  size: 2Gi
  # Default: the Kubernetes cluster's default class.
  className: ""

# The cluster's DNS domain. It is part of each node's address, so do not change it later.
clusterDomain: cluster.local

# Makes the nodes listen on IPv6 as well as IPv4, and gives the Service an address of each family that
# the Kubernetes cluster has. Required if IPv6 is that cluster's only or primary family.
ipv6: false

# The time for which a stopping node keeps serving, so that the Service can remove it first.
drainDelaySeconds: 5

# More arguments for the nodes, for example ["--log-format=json"].
extraArgs: []

# Runs the pods without nodes, so that you can back up or restore their volumes. It also replaces
# the backup CronJob with the Deployment NAME-backup, which mounts backup.claimName at /backups.
maintenance: false

service:
  type: ClusterIP
  annotations: {}

# "required" puts each pod on its own machine. "preferred" lets pods share one if necessary.
antiAffinity: required

# The request covers 100,000 sequences and the limit of idempotency keys.
# See docs/operate/capacity.md.
resources:
  requests:
    cpu: 250m
    memory: 320Mi
nodeSelector: {}
tolerations: []
priorityClassName: ""
podAnnotations: {}
# More labels for all pods.
podLabels: {}

# The user and group id of all pods. With 0, the chart sets no id, as OpenShift requires.
userId: 7101

# Requires the Prometheus Operator.
serviceMonitor:
  enabled: false
  # An existing Secret whose key "token" has a token with the read scope. Default: NAME-metrics.
  tokenSecret: ""
  interval: 15s
  labels: {}

backup:
  enabled: false
  # Required if enabled. An existing PersistentVolumeClaim for the backup files.
  claimName: ""
  # An existing Secret whose key "token" has a token with the backup scope. Default: NAME-backup.
  tokenSecret: ""
  schedule: "0 * * * *"
  # The number of files to keep, at least 1. Older ones are deleted after each successful backup.
  keep: 48

# The manual is docs/operate/kubernetes.md.

# Required: the image that you built from the Dockerfile, with its tag or digest.
image: ""
imagePullSecrets: [] # such as [{name: registry}]
# Required: three values of the machines' label topology.kubernetes.io/zone.
zones: []
# Required: the Secret with ca.pem, ca.key, cluster.key, keys.toml and admin.key.
secret: ""
clusterDomain: cluster.local

node:
  # A new cluster has three nodes. Add three at a time.
  replicas: 3
  # Kubernetes refuses to change these later. An empty className means the default class.
  storage: { size: 100Gi, className: "" }
  # From docs/reference/configuration.md, as strings: {default_retention_hours: "48"}
  settings: {}
  # Further names and addresses of the Service, for the nodes' certificates.
  hosts: []
  # How long a terminating pod waits until the cluster can do without it.
  safeStopSeconds: 600
  service: { type: ClusterIP, annotations: {} }
  resources: { requests: { cpu: 1 }, limits: { memory: 4Gi } }
  nodeSelector: {}
  tolerations: []
  # Every component takes these four, as in a pod's spec. The service account must exist; its API token is not mounted.
  env: []
  volumes: []
  volumeMounts: []
  serviceAccountName: ""

backup:
  # s3://BUCKET/PATH, or a directory in one of volumeMounts. Empty: no backups.
  to: ""
  # A Secret with access.key. All its files appear in /etc/braid/secret.
  secret: ""
  schedule: "0 * * * *"
  keep: 48
  # A backup that takes longer is stopped.
  deadlineSeconds: 86400
  # Further flags of `braid backup create`, such as --s3-endpoint=URL.
  args: []
  resources: { requests: { cpu: 250m }, limits: { memory: 1Gi } }
  nodeSelector: {}
  tolerations: []
  env: []
  volumes: []
  volumeMounts: []
  serviceAccountName: ""

# Makes the new cluster from a backup. It runs in the nodes' pods, with their Secret, variables, mounts and service account.
restore:
  # s3://BUCKET/PATH, or a directory in one of node.volumeMounts. Empty: no restore.
  from: ""
  # Further flags of `braid restore`, such as --backup=NAME or --s3-endpoint=URL.
  args: []

worker:
  replicas: 0
  # A Secret with access.key. All its files appear in /etc/braid/secret.
  secret: ""
  # The text of worker.toml, without metrics_listen.
  config: ""
  resources: { requests: { cpu: 250m }, limits: { memory: 2Gi } }
  nodeSelector: {}
  tolerations: []
  env: []
  volumes: []
  volumeMounts: []
  serviceAccountName: ""

gateway:
  replicas: 0
  # A Secret with access.key. All its files appear in /etc/braid/secret.
  secret: ""
  # The text of gateway.toml, without hosts, mqtt_listen, https_listen and metrics_listen.
  config: ""
  # Further names and addresses that devices connect to.
  hosts: []
  service: { type: ClusterIP, annotations: {} }
  resources: { requests: { cpu: 250m }, limits: { memory: 1Gi } }
  nodeSelector: {}
  tolerations: []
  env: []
  volumes: []
  volumeMounts: []
  serviceAccountName: ""

console:
  # 0 or 1: the console keeps its sign-ins in memory.
  replicas: 0
  # A Secret with tls.crt and tls.key.
  secret: ""
  # Further names that browsers use.
  hosts: []
  service: { type: ClusterIP, annotations: {} }
  resources: { requests: { cpu: 50m }, limits: { memory: 1Gi } }
  nodeSelector: {}
  tolerations: []
  env: []
  volumes: []
  volumeMounts: []
  serviceAccountName: ""

# Needs the Prometheus Operator.
serviceMonitor:
  enabled: false
  labels: {}

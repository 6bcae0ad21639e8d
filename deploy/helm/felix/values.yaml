# Each pod is one host. Before you lower this, drain and remove the last ones.
replicas: 3

image:
  # Push the image that deploy/package builds to a registry of yours.
  repository: felix
  # The chart's appVersion when empty.
  tag: ""
  pullPolicy: IfNotPresent
imagePullSecrets: []

storage:
  size: 50Gi
  # The default class when empty.
  className: ""

resources:
  requests: { cpu: "1", memory: 1Gi }

clusterDomain: cluster.local

# true: no pod founds a cluster. Use it to restore a backup into a new release.
manualInit: false

# More DNS names or IP addresses for every host's certificate, such as a load balancer's.
sharedNames: []

external:
  # Gives each pod a LoadBalancer and the address POD.DOMAIN, which clients and other hosts then use.
  domain: ""
  # The networks that may connect, including those of the pods.
  sourceRanges: []
  annotations: {}

# Spreads pods and copies over the nodes' zones. It adds a ClusterRole that reads nodes.
zones: false

# Every host serves the console, behind the Service RELEASE-console.
console:
  enabled: false
  issuer: ""
  clientId: ""
  # The URL of your TLS proxy for that Service.
  publicUrl: ""
  # A Secret with the key client-secret, if the provider wants one.
  secretName: ""

# For the object store that `felixctl history set` names.
history:
  # A Secret with variables such as AWS_ACCESS_KEY_ID.
  envSecretName: ""
  # A Secret with the key `keys`, whose lines encrypt the history.
  keySecretName: ""

backup:
  enabled: false
  schedule: "0 3 * * *"
  # Either s3://BUCKET/PREFIX, or a PersistentVolumeClaim of yours.
  url: ""
  claimName: ""
  # A Secret with variables such as AWS_ACCESS_KEY_ID. They must also let the job read the history. The default is
  # history.envSecretName.
  envSecretName: ""
  # A Secret with the key `keys`, whose lines encrypt the backups.
  keySecretName: ""
  # Allows backups to a bucket without keys. Anyone who can read one can then sign tokens for every tenant.
  unencrypted: false
  # How many backups to keep. 0 deletes none.
  keep: 0
  incremental: false
  withoutHistory: false
  # A backup that hangs is ended after this time, so that it does not block the next one.
  deadlineSeconds: 82800
  resources: {}

# Serves metrics on ports 8080 to 8082 of each pod. They have no authentication.
metrics: false
# For the Prometheus Operator. It turns the metrics on.
serviceMonitor:
  enabled: false
  labels: {}

# More environment variables for felix-host, as NAME: value.
env: {}

# false lets several hosts share a node, for tests.
oneHostPerNode: true
nodeSelector: {}
tolerations: []
podAnnotations: {}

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

# Serves metrics on ports 8080 to 8082 of each pod. They have no authentication.
metrics: false

# More environment variables for felix-host, as NAME: value.
env: {}

# false lets several hosts share a node, for tests.
oneHostPerNode: true
nodeSelector: {}
tolerations: []
podAnnotations: {}

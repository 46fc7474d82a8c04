image:
  # Required: where you have pushed the image that packaging/build makes.
  repository: ""
  # Default: the chart's appVersion.
  tag: ""
  pullPolicy: IfNotPresent
imagePullSecrets: []

# More replicas join by themselves. Before you lower the number, remove the last servers with
# `dkvs-client cluster remove`, and wait for the change to end. Then delete their volume claims.
replicas: 3

# How many pods form the cluster at the installation. Never change it afterwards.
founders: 3

# A secret with the entry cluster.key, from `dkvs-server keygen`.
keySecret: dkvs-key

# A secret of the type kubernetes.io/tls for the Redis and HTTP front ends. Required, unless a service mesh or a
# private network protects them, and settings has `tls: off`.
tlsSecret: ""

# Further settings from `dkvs-server settings`, such as `redis_flush: false` or `revoked: [shop]`.
settings: {}

storage:
  size: 10Gi
  # Default: the cluster's default class.
  className: ""

# With limits.memory, a server sizes its caches and budgets by that. Without it, it sizes them for 1 GiB.
resources:
  requests:
    cpu: 500m
    memory: 1Gi

# "required" puts each server on another node. "preferred" also works with fewer nodes, which then hold several copies.
antiAffinity: required
nodeSelector: {}
tolerations: []
podAnnotations: {}

clusterDomain: cluster.local

# Every value is described in values.schema.json too, which Helm checks before anything is rendered.

# Says that whoever reaches the pods is trusted. Without it the chart asks for certificates.
insecure: false

# Certificates encrypt every port, and callers have to log in.
tls:
  # A secret with ca.crt, tls.crt and tls.key. The certificate names every pod by a URI,
  # alluvium://CLUSTER/node/POD, and is good for 127.0.0.1 and the hosts that clients say.
  secretName: ""
  # Or who of cert-manager makes it: an authority, whose secrets have a ca.crt.
  issuer: { name: "", kind: Issuer }
# A secret whose key `password` is that of the first user, admin; commands in the pods ask as that.
adminPasswordSecret: ""

image:
  repository: alluvium
  # The chart's appVersion if empty.
  tag: ""
  pullPolicy: IfNotPresent
imagePullSecrets: []

# Nodes of the cluster; three bear the loss of one. More join, and where there are fewer, the last
# ones give everything away and leave, by themselves.
replicas: 3
# Pods, from the first, that a new one asks for the cluster. More replicas leave it as it is.
seedCount: 3

# Keys of the configuration, as variables: { ALLUVIUM_SEGMENT_AGE: 1m }
config: {}
# Where the pods stand, widest place first, such as cloud=aws,region=eu-west-1.
locality: ""

storage:
  size: 20Gi
  # The cluster's default class if empty.
  className: ""

resources:
  requests: { cpu: "1", memory: 2Gi }
  limits: { memory: 2Gi }

# Seconds between "no longer in the service" and "told to stop", for clients to go elsewhere.
preStopSeconds: 5
# Seconds that an update waits at most until replicas have caught up, before it stops the next node.
catchUpSeconds: 600
# What a node gets for all that, and one that does not come back for giving everything away: then it
# is ended. Above all a matter of how much it holds.
terminationGracePeriodSeconds: 3600

nodeSelector: {}
tolerations: []
affinity: {}
podAnnotations: {}

service:
  type: ClusterIP
  annotations: {}

serviceAccount:
  # The name of one that exists; the chart makes its own if empty.
  name: ""
  annotations: {}

networkPolicy:
  enabled: true
  # Who may speak to the client ports, as `from` of a NetworkPolicy; pods of the same namespace if
  # empty.
  clients: []
  # Who may ask for health and metrics; every pod of the cluster if empty.
  monitoring: []

# For the Prometheus operator, where its kinds are known to the cluster.
monitoring:
  serviceMonitor: false
  prometheusRule: false
  interval: 15s
  labels: {}

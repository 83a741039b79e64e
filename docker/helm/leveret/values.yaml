image:
  # No image is published: build docker/Dockerfile and push it to your registry.
  repository: leveret
  # Defaults to the chart's appVersion.
  tag: ""
  pullPolicy: IfNotPresent
  pullSecrets: []

# Three nodes survive the loss of one, and five the loss of two. Two nodes survive no loss.
replicas: 3

# The DNS domain of the Kubernetes cluster. It is part of the node names.
clusterDomain: cluster.local

auth:
  # The administrator that a new cluster creates. Changing these values later changes no user.
  username: admin
  # Empty values are generated at installation and kept on upgrades.
  password: ""
  clusterSecret: ""
  # A Secret with the keys username, password and cluster-secret, which replaces the three values above. Use it with
  # `helm template` and GitOps tools, which would generate new values at each run.
  existingSecret: ""

# Lines of rabbitmq.conf. Changing them restarts the pods one at a time.
config: ""

# The readiness probe follows a management.path_prefix that is written out in `config` or `extraEnv`. Repeat here one
# that comes from a mounted file, an Erlang argument or another variable.
probePathPrefix: ""

# A Secret with the key definitions.json, which is imported at each start. As in RabbitMQ, the administrator above
# is then not created, so the file must have the users.
definitionsSecret: ""

# Further client protocols. With `tls.secretName`, each also gets its TLS port.
protocols:
  # Port 1883, and 8883 with TLS.
  mqtt: false
  # Port 61613, and 61614 with TLS.
  stomp: false
  # AMQP 1.0 over WebSocket: port 15678, and 15677 with TLS.
  webAmqp: false
  # Port 15675, and 15676 with TLS.
  webMqtt: false
  # Port 15674, and 15673 with TLS.
  webStomp: false

tls:
  # A Secret with the keys tls.crt and tls.key. It opens AMQP over TLS on port 5671.
  secretName: ""

persistence:
  size: 10Gi
  # Empty selects the default storage class.
  storageClass: ""

# The memory alarm follows the container's memory limit.
resources:
  requests:
    cpu: 500m
    memory: 1Gi
  limits:
    memory: 1Gi

service:
  type: ClusterIP
  annotations: {}

# A stopping pod waits this long for each of three steps: quorum queues can spare it, mirrored queues can spare it, and
# its leaders have moved. It stops even if a step times out.
drainTimeoutSeconds: 60

podDisruptionBudget:
  enabled: true

# Needs the Prometheus operator.
serviceMonitor:
  enabled: false
  interval: 30s
  # /metrics/per-object has series for each queue.
  path: /metrics
  labels: {}

# `preferred` spreads the pods over machines where it can, and `required` leaves a pod pending otherwise.
antiAffinity: preferred

podSecurityContext:
  runAsNonRoot: true
  runAsUser: 999
  runAsGroup: 999
  fsGroup: 999
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile:
    type: RuntimeDefault

podAnnotations: {}
nodeSelector: {}
tolerations: []
topologySpreadConstraints: []
extraEnv: []
extraVolumes: []
extraVolumeMounts: []

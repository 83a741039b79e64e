# For a parent chart that lists this one with `condition: leveret.enabled`. The templates do not read it.
enabled: true

# The objects are named RELEASE-leveret. `nameOverride` replaces `leveret` there and in the selectors, and
# `fullnameOverride` the whole name. Set them only at installation: new names mean new nodes and new volumes.
nameOverride: ""
fullnameOverride: ""

image:
  # No image is published: build docker/Dockerfile and push it to your registry.
  repository: leveret
  # Defaults to the chart's appVersion.
  tag: ""
  # A digest, sha256:..., replaces the tag.
  digest: ""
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
  # RabbitMQ's stream protocol: port 5552, and 5551 with TLS. For clients outside Kubernetes, set
  # stream.advertised_host in `config` to the load balancer's name.
  stream: false
  # AMQP 1.0 over WebSocket: port 15678, and 15677 with TLS.
  webAmqp: false
  # Port 15675, and 15676 with TLS.
  webMqtt: false
  # Port 15674, and 15673 with TLS.
  webStomp: false

# Azure Service Bus clients use the AMQP ports, and need a key.
serviceBus:
  # Shared access keys by name. The Secret NAME-service-bus gets KEY.key and KEY.connection-string for each.
  #   orders:
  #     key: ""     # at least 16 characters; an empty one is generated, and kept on upgrades
  #     user: ""    # whose permissions apply; defaults to auth.username
  #     vhost: ""   # defaults to the vhost below
  keys: {}
  # A Secret whose key keys.toml has [service_bus.keys.NAME] tables, which replaces `keys`. Use it with `helm template`
  # and GitOps tools. Restart the pods after changing it.
  existingSecret: ""
  # Lets the public key of Microsoft's emulator log in as the administrator. For development only.
  emulatorKey: false
  # The vhost of the entities and keys. Empty selects the default vhost.
  vhost: ""
  # The emulator's Config.json, as YAML or as text. Its entities are created or updated at each start.
  entities: null

tls:
  # A Secret with the keys tls.crt and tls.key. It opens AMQP over TLS on port 5671.
  secretName: ""

persistence:
  # `false` keeps the data in an emptyDir, which is deleted with its pod. Kubernetes refuses a later change.
  enabled: true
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
  # The networks that may reach a LoadBalancer. Empty allows all.
  loadBalancerSourceRanges: []
  # Fixed ports of a NodePort or LoadBalancer by name, such as `amqp: 30672`. The names are amqp, amqps, management,
  # service-bus-https, and mqtt, stomp, stream, web-amqp, web-mqtt and web-stomp, each also with the suffix -tls.
  nodePorts: {}
  # `Local` keeps the addresses of external clients.
  externalTrafficPolicy: ""

# Publishes the web UI and the HTTP API, and optionally the WebSocket protocols.
ingress:
  enabled: false
  className: ""
  annotations: {}
  # Empty matches every host.
  #   - host: mq.example.com
  #     paths:                 # defaults to the web UI
  #       - path: /            # defaults to management.path_prefix, or /ws for a WebSocket port
  #         pathType: Prefix
  #         port: management   # or web-amqp, web-mqtt, web-stomp
  hosts: []
  # As in an Ingress: [{secretName: mq-tls, hosts: [mq.example.com]}]
  tls: []

# Closes the cluster port, and every port that the chart does not know, to all but the broker's own pods.
networkPolicy:
  enabled: false
  # Who may reach the messaging ports, as in the `from` of a NetworkPolicy. Empty allows everyone.
  clientsFrom: []
  # The same for the web UI and the HTTP API. Empty means `clientsFrom`.
  managementFrom: []
  # The same for the metrics. Empty allows everyone.
  metricsFrom: []
  # Further ingress rules, such as for a listener in `config`.
  extraIngress: []

# The broker never calls the Kubernetes API, so it needs an account only for admission rules or a workload identity.
serviceAccount:
  create: false
  # Defaults to the name of the other objects with `create`, and to the namespace's default account without.
  name: ""
  annotations: {}
  # Whether the pods get the account's token.
  automount: false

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

# The alert rules of files/prometheus-alerts.yaml. Needs the Prometheus operator.
prometheusRule:
  enabled: false
  # Labels of the object, for the ruleSelector of Prometheus.
  labels: {}
  # Labels of every alert, for the routes of Alertmanager.
  alertLabels: {}
  # The label matchers of this release's series. Defaults to namespace="NAMESPACE",pod=~"NAME-[0-9]+".
  selector: ""
  # Alerts to leave out, such as LeveretBacklog.
  disabled: []
  # Further rules, which are used as written.
  additionalRules: []

# `preferred` spreads the pods over machines where it can, and `required` leaves a pod pending otherwise.
antiAffinity: preferred
# The pods' affinity. A podAntiAffinity in it replaces `antiAffinity`.
affinity: {}
priorityClassName: ""

podSecurityContext:
  runAsNonRoot: true
  runAsUser: 999
  runAsGroup: 999
  fsGroup: 999
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile:
    type: RuntimeDefault

podLabels: {}
podAnnotations: {}
nodeSelector: {}
tolerations: []
topologySpreadConstraints: []
extraEnv: []
extraVolumes: []
extraVolumeMounts: []

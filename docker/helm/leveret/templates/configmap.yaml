apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "leveret.name" . }}
  labels: {{- include "leveret.labels" . | nindent 4 }}
data:
  10-chart.conf: |
    cluster_name = {{ include "leveret.name" . }}
    cluster_formation.peer_discovery_backend = k8s
    cluster_formation.target_cluster_size_hint = {{ max 1 .Values.replicas }}
    {{- if .Values.definitionsSecret }}
    load_definitions = /etc/leveret/definitions/definitions.json
    {{- end }}
    {{- if .Values.tls.secretName }}
    listeners.ssl.default = 5671
    ssl_options.certfile = /etc/leveret/tls/tls.crt
    ssl_options.keyfile = /etc/leveret/tls/tls.key
    {{- end }}
    {{- if (.Values.protocols).mqtt }}
    mqtt.listeners.tcp.default = 1883
    {{- if .Values.tls.secretName }}
    mqtt.listeners.ssl.default = 8883
    {{- end }}
    {{- end }}
    {{- if (.Values.protocols).stomp }}
    stomp.listeners.tcp.default = 61613
    {{- if .Values.tls.secretName }}
    stomp.listeners.ssl.default = 61614
    {{- end }}
    {{- end }}
    {{- if (.Values.protocols).stream }}
    stream.listeners.tcp.default = 5552
    {{- if .Values.tls.secretName }}
    stream.listeners.ssl.default = 5551
    {{- end }}
    {{- end }}
    {{- if (.Values.protocols).webAmqp }}
    web_amqp.tcp.port = 15678
    {{- if .Values.tls.secretName }}
    web_amqp.ssl.port = 15677
    {{- end }}
    {{- end }}
    {{- if (.Values.protocols).webMqtt }}
    web_mqtt.tcp.port = 15675
    {{- if .Values.tls.secretName }}
    web_mqtt.ssl.port = 15676
    {{- end }}
    {{- end }}
    {{- if (.Values.protocols).webStomp }}
    web_stomp.tcp.port = 15674
    {{- if .Values.tls.secretName }}
    web_stomp.ssl.port = 15673
    {{- end }}
    {{- end }}
  90-values.conf: {{ printf "%s\n" .Values.config | quote }}

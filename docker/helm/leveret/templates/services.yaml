# Gives each pod its DNS name. Pods must find each other before they are ready.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "leveret.name" . }}-nodes
  labels:
    {{- include "leveret.labels" . | nindent 4 }}
    app.kubernetes.io/component: nodes
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {{- include "leveret.selector" . | nindent 4 }}
  ports:
    - { name: cluster, port: 25672, targetPort: cluster }
    - { name: metrics, port: 15692, targetPort: metrics }
---
# Sends clients to the pods that are ready.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "leveret.name" . }}
  labels: {{- include "leveret.labels" . | nindent 4 }}
  {{- with .Values.service.annotations }}
  annotations: {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  type: {{ .Values.service.type }}
  selector: {{- include "leveret.selector" . | nindent 4 }}
  ports:
    - { name: amqp, port: 5672, targetPort: amqp }
    {{- if .Values.tls.secretName }}
    - { name: amqps, port: 5671, targetPort: amqps }
    {{- end }}
    {{- range $name, $port := include "leveret.protocolPorts" . | fromYaml }}
    - { name: {{ $name }}, port: {{ $port }}, targetPort: {{ $name }} }
    {{- end }}
    - { name: management, port: 15672, targetPort: management }

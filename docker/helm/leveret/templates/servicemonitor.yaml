{{- if .Values.serviceMonitor.enabled }}
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: {{ include "leveret.name" . }}
  labels:
    {{- include "leveret.labels" . | nindent 4 }}
    {{- with include "leveret.strings" .Values.serviceMonitor.labels | fromYaml }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
spec:
  # The headless service also lists pods that are not ready, whose metrics matter most.
  selector:
    matchLabels:
      {{- include "leveret.selector" . | nindent 6 }}
      app.kubernetes.io/component: nodes
  endpoints:
    - port: metrics
      path: {{ .Values.serviceMonitor.path }}
      interval: {{ .Values.serviceMonitor.interval }}
{{- end }}

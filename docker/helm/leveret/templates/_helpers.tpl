{{/* The StatefulSet's name. Kubernetes appends 11 characters to it in a label of at most 63. */}}
{{- define "leveret.name" -}}
{{- ternary .Release.Name (printf "%s-leveret" .Release.Name) (contains "leveret" .Release.Name) | trunc 52 | trimSuffix "-" -}}
{{- end -}}

{{- define "leveret.secret" -}}
{{- .Values.auth.existingSecret | default (include "leveret.name" .) -}}
{{- end -}}

{{- define "leveret.selector" -}}
app.kubernetes.io/name: leveret
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end -}}

{{- define "leveret.labels" -}}
{{ include "leveret.selector" . }}
app.kubernetes.io/version: {{ .Chart.AppVersion | quote }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
{{- end -}}

{{/* The broker's management.path_prefix without a final slash. As in the broker, the variable beats the last line. */}}
{{- define "leveret.pathPrefix" -}}
{{- $prefix := "" -}}
{{- range regexSplit "[\r\n]" .Values.config -1 -}}
  {{- $key := regexFind `(?i)^[\s\x{feff}]*management\.path_prefix\s*=\s*` . -}}
  {{- if $key -}}
    {{- $prefix = trimPrefix $key . | regexFind "^[^#]*" | trim | trimAll "'" | trim -}}
  {{- end -}}
{{- end -}}
{{- range .Values.extraEnv -}}
  {{- if eq .name "LEVERET_MANAGEMENT_PATH_PREFIX" -}}
    {{- $prefix = ternary "$(valueFrom)" (.value | default "") (not (empty .valueFrom)) -}}
  {{- end -}}
{{- end -}}
{{- $prefix = .Values.probePathPrefix | default $prefix -}}
{{- if contains "$(" $prefix -}}
  {{- fail "management.path_prefix is known only inside the pod; set probePathPrefix to its value" -}}
{{- end -}}
{{- regexReplaceAll "/+$" $prefix "" -}}
{{- end -}}

{{/* The ports of the enabled protocols, as a YAML map from name to number. */}}
{{- define "leveret.protocolPorts" -}}
{{- if (.Values.protocols).mqtt }}
mqtt: 1883
{{- if .Values.tls.secretName }}
mqtt-tls: 8883
{{- end }}
{{- end }}
{{- if (.Values.protocols).stomp }}
stomp: 61613
{{- if .Values.tls.secretName }}
stomp-tls: 61614
{{- end }}
{{- end }}
{{- if (.Values.protocols).webAmqp }}
web-amqp: 15678
{{- if .Values.tls.secretName }}
web-amqp-tls: 15677
{{- end }}
{{- end }}
{{- if (.Values.protocols).webMqtt }}
web-mqtt: 15675
{{- if .Values.tls.secretName }}
web-mqtt-tls: 15676
{{- end }}
{{- end }}
{{- if (.Values.protocols).webStomp }}
web-stomp: 15674
{{- if .Values.tls.secretName }}
web-stomp-tls: 15673
{{- end }}
{{- end }}
{{- end }}

{{/*
`helm upgrade --reuse-values` keeps the defaults of the older chart, so the templates must work without any value
that was added after the first release.
*/}}

{{/* The StatefulSet's name. Kubernetes appends 11 characters to it in a label of at most 63. */}}
{{- define "leveret.name" -}}
{{- $app := include "leveret.app" . -}}
{{- $derived := ternary .Release.Name (printf "%s-%s" .Release.Name $app) (contains $app .Release.Name) -}}
{{- .Values.fullnameOverride | default $derived | trunc 52 | trimSuffix "-" -}}
{{- end -}}

{{/* Not .Chart.Name, which a dependency's alias changes: that would rename the objects of existing releases. */}}
{{- define "leveret.app" -}}
{{- .Values.nameOverride | default "leveret" -}}
{{- end -}}

{{/* The pods' service account, or nothing for the namespace's default. */}}
{{- define "leveret.serviceAccount" -}}
{{- $account := .Values.serviceAccount | default dict -}}
{{- $account.name | default (ternary (include "leveret.name" .) "" (not (empty $account.create))) -}}
{{- end -}}

{{/* The Secret with the Service Bus keys, or nothing. */}}
{{- define "leveret.serviceBusSecret" -}}
{{- $bus := .Values.serviceBus | default dict -}}
{{- if or $bus.existingSecret $bus.keys -}}
{{- $bus.existingSecret | default (printf "%s-service-bus" (include "leveret.name" .)) -}}
{{- end -}}
{{- end -}}

{{- define "leveret.image" -}}
{{- if .Values.image.digest -}}
{{- printf "%s@%s" .Values.image.repository .Values.image.digest -}}
{{- else -}}
{{- printf "%s:%s" .Values.image.repository (.Values.image.tag | default .Chart.AppVersion) -}}
{{- end -}}
{{- end -}}

{{/* A map as YAML with strings for values, because `--set` turns `true` and `1` into other types. */}}
{{- define "leveret.strings" -}}
{{- $strings := dict -}}
{{- range $key, $value := . -}}
  {{- if not (kindIs "invalid" $value) -}}
    {{- $_ := set $strings $key (ternary $value (toJson $value) (kindIs "string" $value)) -}}
  {{- end -}}
{{- end -}}
{{- toYaml $strings -}}
{{- end -}}

{{- define "leveret.secret" -}}
{{- .Values.auth.existingSecret | default (include "leveret.name" .) -}}
{{- end -}}

{{- define "leveret.selector" -}}
app.kubernetes.io/name: {{ include "leveret.app" . | quote }}
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end -}}

{{- define "leveret.labels" -}}
{{ include "leveret.selector" . }}
app.kubernetes.io/version: {{ .Chart.AppVersion | quote }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
{{- end -}}

{{- define "leveret.podLabels" -}}
{{- $own := .Values.podLabels | default dict -}}
{{- range $key, $value := include "leveret.selector" . | fromYaml -}}
  {{- if and (hasKey $own $key) (ne (get $own $key | toString) $value) -}}
    {{- fail (printf "podLabels cannot change %s, by which the StatefulSet and the Services find the pods" $key) -}}
  {{- end -}}
{{- end -}}
{{- include "leveret.strings" (merge dict $own (include "leveret.labels" . | fromYaml)) -}}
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
{{- if (.Values.protocols).stream }}
stream: 5552
{{- if .Values.tls.secretName }}
stream-tls: 5551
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

{{/* The ports of the clients' Service, as a YAML map from name to number. */}}
{{- define "leveret.servicePorts" -}}
amqp: 5672
management: 15672
{{- if .Values.tls.secretName }}
amqps: 5671
{{- if or (include "leveret.serviceBusSecret" .) (.Values.serviceBus).emulatorKey }}
service-bus-https: 443
{{- end }}
{{- end }}
{{- include "leveret.protocolPorts" . }}
{{- end }}

{{- $service := .Values.service }}
{{- $ports := include "leveret.servicePorts" . | fromYaml }}
{{- $nodePorts := $service.nodePorts | default dict }}
{{- range $name, $nodePort := $nodePorts }}
  {{- if and $nodePort (not (hasKey $ports $name)) }}
    {{- fail (printf "service.nodePorts.%s is not an open port; those are %s" $name (keys $ports | sortAlpha | join ", ")) }}
  {{- end }}
{{- end }}
{{- if and $service.loadBalancerSourceRanges (eq $service.type "NodePort") }}
  {{- fail "service.loadBalancerSourceRanges would not restrict a NodePort; use a LoadBalancer, or networkPolicy" }}
{{- end }}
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
  annotations: {{- include "leveret.strings" . | nindent 4 }}
  {{- end }}
spec:
  type: {{ $service.type }}
  {{- if and $service.loadBalancerSourceRanges (eq $service.type "LoadBalancer") }}
  loadBalancerSourceRanges: {{- toYaml $service.loadBalancerSourceRanges | nindent 4 }}
  {{- end }}
  {{- if and $service.externalTrafficPolicy (ne $service.type "ClusterIP") }}
  externalTrafficPolicy: {{ $service.externalTrafficPolicy }}
  {{- end }}
  selector: {{- include "leveret.selector" . | nindent 4 }}
  ports:
    {{- /* Some load balancers check the health of the first port. */}}
    {{- range $name := concat (list "amqp") (omit $ports "amqp" "management" | keys | sortAlpha) (list "management") }}
    - name: {{ $name }}
      port: {{ get $ports $name }}
      targetPort: {{ ternary "amqps" $name (eq $name "service-bus-https") }}
      {{- if and (get $nodePorts $name) (ne $service.type "ClusterIP") }}
      nodePort: {{ get $nodePorts $name | int }}
      {{- end }}
    {{- end }}

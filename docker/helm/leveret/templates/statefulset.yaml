{{- $name := include "leveret.name" . }}
{{- $timeout := int .Values.drainTimeoutSeconds }}
{{- $affinity := .Values.affinity | default dict }}
{{- $bus := .Values.serviceBus | default dict }}
{{- $busSecret := include "leveret.serviceBusSecret" . }}
{{- $isPersistent := ne (toString .Values.persistence.enabled) "false" }}
{{- range .Values.extraEnv }}
  {{- if and $busSecret (eq .name "LEVERET_CONFIG") }}
    {{- fail "the Service Bus keys need LEVERET_CONFIG, which extraEnv sets too; move the keys into that file" }}
  {{- end }}
{{- end }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  labels: {{- include "leveret.labels" . | nindent 4 }}
spec:
  serviceName: {{ $name }}-nodes
  replicas: {{ .Values.replicas }}
  # After a full stop no pod is ready until a majority runs, so an ordered start would wait for ever.
  podManagementPolicy: Parallel
  selector:
    matchLabels: {{- include "leveret.selector" . | nindent 6 }}
  template:
    metadata:
      labels: {{- include "leveret.podLabels" . | nindent 8 }}
      annotations:
        checksum/config: {{ .Values.config | sha256sum }}
        {{- if or $bus.keys $bus.entities }}
        checksum/service-bus: {{ list $bus.keys $bus.entities | toJson | sha256sum }}
        {{- end }}
        {{- with include "leveret.strings" .Values.podAnnotations | fromYaml }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
    spec:
      {{- with include "leveret.serviceAccount" . }}
      serviceAccountName: {{ quote . }}
      {{- end }}
      automountServiceAccountToken: {{ (.Values.serviceAccount).automount | default false }}
      {{- with .Values.priorityClassName }}
      priorityClassName: {{ quote . }}
      {{- end }}
      # A service called `leveret` would otherwise set LEVERET_ variables, which are settings.
      enableServiceLinks: false
      terminationGracePeriodSeconds: {{ add (mul 3 $timeout) 30 }}
      securityContext: {{- toYaml .Values.podSecurityContext | nindent 8 }}
      imagePullSecrets: {{- toYaml .Values.image.pullSecrets | nindent 8 }}
      nodeSelector: {{- toYaml .Values.nodeSelector | nindent 8 }}
      tolerations: {{- toYaml .Values.tolerations | nindent 8 }}
      topologySpreadConstraints: {{- toYaml .Values.topologySpreadConstraints | nindent 8 }}
      affinity:
        {{- with $affinity }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
        {{- if not (hasKey $affinity "podAntiAffinity") }}
        podAntiAffinity:
          {{- if eq .Values.antiAffinity "required" }}
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: {{- include "leveret.selector" . | nindent 18 }}
          {{- else }}
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels: {{- include "leveret.selector" . | nindent 20 }}
          {{- end }}
        {{- end }}
      containers:
        - name: leveret
          image: {{ include "leveret.image" . | quote }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          env:
            - name: POD_NAME
              valueFrom: { fieldRef: { fieldPath: metadata.name } }
            - name: POD_NAMESPACE
              valueFrom: { fieldRef: { fieldPath: metadata.namespace } }
            - name: RABBITMQ_NODENAME
              value: rabbit@$(POD_NAME).{{ $name }}-nodes.$(POD_NAMESPACE).svc.{{ .Values.clusterDomain }}
            - name: RABBITMQ_DEFAULT_USER
              valueFrom: { secretKeyRef: { name: {{ include "leveret.secret" . }}, key: username } }
            - name: RABBITMQ_DEFAULT_PASS
              valueFrom: { secretKeyRef: { name: {{ include "leveret.secret" . }}, key: password } }
            - name: RABBITMQ_ERLANG_COOKIE
              valueFrom: { secretKeyRef: { name: {{ include "leveret.secret" . }}, key: cluster-secret } }
            {{- if $busSecret }}
            - { name: LEVERET_CONFIG, value: /etc/leveret/service-bus-keys/keys.toml }
            {{- end }}
            {{- if $bus.entities }}
            - { name: LEVERET_SERVICE_BUS_ENTITIES, value: /etc/leveret/service-bus-entities/Config.json }
            {{- end }}
            {{- with $bus.vhost }}
            - { name: LEVERET_SERVICE_BUS_VHOST, value: {{ quote . }} }
            {{- end }}
            {{- if $bus.emulatorKey }}
            - { name: LEVERET_SERVICE_BUS_EMULATOR_KEY, value: "true" }
            {{- end }}
            {{- with .Values.extraEnv }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
          ports:
            - { name: amqp, containerPort: 5672 }
            {{- if .Values.tls.secretName }}
            - { name: amqps, containerPort: 5671 }
            {{- end }}
            {{- range $protocol, $port := include "leveret.protocolPorts" . | fromYaml }}
            - { name: {{ $protocol }}, containerPort: {{ $port }} }
            {{- end }}
            - { name: management, containerPort: 15672 }
            - { name: metrics, containerPort: 15692 }
            - { name: cluster, containerPort: 25672 }
          # `ping` also passes while the node waits for a majority, which a restart would not cure.
          startupProbe:
            exec: { command: [leveret, ctl, --quiet, ping] }
            periodSeconds: 5
            timeoutSeconds: 5
            failureThreshold: 360
          livenessProbe:
            exec: { command: [leveret, ctl, --quiet, ping] }
            periodSeconds: 30
            timeoutSeconds: 20
            failureThreshold: 6
          # A pod with a new volume is not ready until it has its replicas, so a rollout waits.
          readinessProbe:
            httpGet:
              path: {{ printf "%s/api/health/checks/is-in-service?restored=true" (include "leveret.pathPrefix" .) | quote }}
              port: management
            periodSeconds: 5
            timeoutSeconds: 5
            failureThreshold: 3
          lifecycle:
            preStop:
              exec:
                command:
                  - sh
                  - -c
                  - >-
                    rabbitmq-upgrade await_online_quorum_plus_one -t {{ $timeout }};
                    rabbitmq-upgrade await_online_synchronized_mirror -t {{ $timeout }};
                    rabbitmq-upgrade drain -t {{ $timeout }}
          resources: {{- toYaml .Values.resources | nindent 12 }}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: { drop: [ALL] }
          volumeMounts:
            - { name: data, mountPath: /var/lib/rabbitmq }
            - { name: tmp, mountPath: /tmp }
            # Hides the image's defaults, which let guest log in from anywhere.
            - { name: config, mountPath: /etc/rabbitmq/conf.d, readOnly: true }
            {{- if .Values.definitionsSecret }}
            - { name: definitions, mountPath: /etc/leveret/definitions, readOnly: true }
            {{- end }}
            {{- if .Values.tls.secretName }}
            - { name: tls, mountPath: /etc/leveret/tls, readOnly: true }
            {{- end }}
            {{- if $busSecret }}
            - { name: service-bus-keys, mountPath: /etc/leveret/service-bus-keys, readOnly: true }
            {{- end }}
            {{- if $bus.entities }}
            - { name: service-bus-entities, mountPath: /etc/leveret/service-bus-entities, readOnly: true }
            {{- end }}
            {{- with .Values.extraVolumeMounts }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
      volumes:
        - { name: tmp, emptyDir: {} }
        - { name: config, configMap: { name: {{ $name }} } }
        {{- with .Values.definitionsSecret }}
        - { name: definitions, secret: { secretName: {{ quote . }} } }
        {{- end }}
        {{- with .Values.tls.secretName }}
        - { name: tls, secret: { secretName: {{ quote . }} } }
        {{- end }}
        {{- with $busSecret }}
        - { name: service-bus-keys, secret: { secretName: {{ quote . }} } }
        {{- end }}
        {{- if $bus.entities }}
        - { name: service-bus-entities, configMap: { name: {{ $name }}-service-bus } }
        {{- end }}
        {{- if not $isPersistent }}
        - { name: data, emptyDir: {} }
        {{- end }}
        {{- with .Values.extraVolumes }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
  {{- if $isPersistent }}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.persistence.storageClass }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources:
          requests:
            storage: {{ .Values.persistence.size }}
  {{- end }}

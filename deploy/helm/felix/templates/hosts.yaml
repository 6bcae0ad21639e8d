{{- /* `helm upgrade --reuse-values` leaves newer values unset, so each is off when it is missing. */}}
{{- $console := .Values.console | default dict }}
{{- $history := .Values.history | default dict }}
{{- $domain := (.Values.external).domain | default (printf "%s.%s.svc.%s" .Release.Name .Release.Namespace .Values.clusterDomain) }}
{{- $env := dict "FELIX_HOST_ADDRESS" (printf "$(POD_NAME).%s" $domain) }}
{{- if or .Values.metrics (.Values.serviceMonitor).enabled }}
{{- $_ := set $env "FELIX_BROKER_METRICS_BIND" "0.0.0.0:8080" }}
{{- end }}
{{- if $console.enabled }}
{{- $_ := set $env "GATEWAY_LISTEN" "0.0.0.0:8787" }}
{{- $_ := set $env "GATEWAY_OIDC_ISSUER" (required "set console.issuer to your provider's URL" $console.issuer) }}
{{- $_ := set $env "GATEWAY_OIDC_CLIENT_ID" (required "set console.clientId to the console's client at your provider" $console.clientId) }}
{{- $_ := set $env "GATEWAY_PUBLIC_URL" (required "set console.publicUrl to the URL that browsers open" $console.publicUrl) }}
{{- if $console.secretName }}
{{- $_ := set $env "GATEWAY_OIDC_CLIENT_SECRET_FILE" "/run/felix/console/client-secret" }}
{{- end }}
{{- end }}
{{- if $history.keySecretName }}
{{- $_ := set $env "FELIX_HISTORY_KEY_FILE" "/run/felix/history/keys" }}
{{- end }}
{{- range $name, $value := .Values.env }}
{{- $_ := set $env $name $value }}
{{- end }}
{{- /* Without a cluster to ask, as in `helm template`, the lookups find nothing. */}}
{{- $running := dig "status" "readyReplicas" 0 (lookup "apps/v1" "StatefulSet" .Release.Namespace .Release.Name) }}
{{- if and (gt (int .Values.replicas) 0) (lt (int .Values.replicas) (min 3 (int $running))) }}
{{- fail "the first three pods are the members of the control plane, so replicas cannot drop any of them" }}
{{- end }}
{{- if and $running (not (.Values.external).domain) (lookup "v1" "Service" .Release.Namespace (printf "%s-0-external" .Release.Name)) }}
{{- fail "the hosts may reach each other at their external addresses; keep external.domain, or delete the external Services first" }}
{{- end }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ .Release.Name }}
  labels: {{- include "felix.labels" . | nindent 4 }}
spec:
  serviceName: {{ .Release.Name }}
  replicas: {{ .Values.replicas }}
  # No host is ready until most members of the control plane run.
  podManagementPolicy: Parallel
  # Lets a restarted host catch up even while the others run a release without health reports.
  minReadySeconds: 30
  selector:
    matchLabels: {{- include "felix.labels" . | nindent 6 }}
  template:
    metadata:
      labels: {{- include "felix.labels" . | nindent 8 }}
      annotations: {{- toYaml .Values.podAnnotations | nindent 8 }}
    spec:
      serviceAccountName: {{ .Release.Name }}-host
      automountServiceAccountToken: true
      # A deleted pod keeps serving until `broker can-stop` allows it to stop, which may take the repair of another pod.
      terminationGracePeriodSeconds: 604800
      {{- include "felix.pod" . | nindent 6 }}
      {{- if .Values.oneHostPerNode }}
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: {{- include "felix.labels" . | nindent 18 }}
      {{- end }}
      {{- if .Values.zones }}
      topologySpreadConstraints:
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: DoNotSchedule
          labelSelector:
            matchLabels: {{- include "felix.labels" . | nindent 14 }}
      {{- end }}
      containers:
        - name: felix
          {{- include "felix.image" . | nindent 10 }}
          args:
            - felix-host
            - pod
            - --release={{ .Release.Name }}
            - --name=$(POD_NAME)
            - --founders={{ if .Values.manualInit }}0{{ else }}{{ min 3 .Values.replicas }}{{ end }}
            - --shared-name={{ .Release.Name }}-client
            - --shared-name={{ .Release.Name }}-client.{{ .Release.Namespace }}
            - --shared-name={{ include "felix.service" . }}
            - --shared-name={{ include "felix.service" . }}.{{ .Values.clusterDomain }}
            {{- range .Values.sharedNames }}
            - {{ printf "--shared-name=%s" . | quote }}
            {{- end }}
            {{- if .Values.zones }}
            - --zone-of=$(NODE_NAME)
            {{- end }}
            {{- if (.Values.backup).enabled }}
            - --backup-key
            {{- end }}
          {{- with $history.envSecretName }}
          envFrom: [{ secretRef: { name: {{ . | quote }} } }]
          {{- end }}
          env:
            - name: POD_NAME
              valueFrom: { fieldRef: { fieldPath: metadata.name } }
            - name: NODE_NAME
              valueFrom: { fieldRef: { fieldPath: spec.nodeName } }
            - { name: FELIX_HOST_ADDRESS, value: {{ $env.FELIX_HOST_ADDRESS | quote }} }
            {{- range $name, $value := omit $env "FELIX_HOST_ADDRESS" }}
            - { name: {{ $name | quote }}, value: {{ include "felix.text" $value | quote }} }
            {{- end }}
          ports:
            - { name: clients, containerPort: 5000, protocol: UDP }
            - { name: peers, containerPort: 5001 }
            - { name: controlplane, containerPort: 8443 }
            - { name: raft, containerPort: 8444 }
            - { name: host, containerPort: 8445 }
            - { name: probes, containerPort: 8446 }
            - { name: kafka, containerPort: 9092 }
          # A host is ready once its copies are current.
          readinessProbe:
            httpGet: { path: /ready, port: probes }
            periodSeconds: 5
          # A host that waits for others, or repairs its logs, is live.
          livenessProbe:
            httpGet: { path: /live, port: probes }
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
            terminationGracePeriodSeconds: 120
          resources: {{- toYaml .Values.resources | nindent 12 }}
          volumeMounts:
            - { name: data, mountPath: /var/lib/felix }
            - { name: tmp, mountPath: /tmp }
            {{- if $history.keySecretName }}
            - { name: history, mountPath: /run/felix/history, readOnly: true }
            {{- end }}
            {{- if and $console.enabled $console.secretName }}
            - { name: console, mountPath: /run/felix/console, readOnly: true }
            {{- end }}
      volumes:
        - { name: tmp, emptyDir: {} }
        {{- with $history.keySecretName }}
        - { name: history, secret: { secretName: {{ . | quote }}, defaultMode: 0440 } }
        {{- end }}
        {{- if and $console.enabled $console.secretName }}
        - { name: console, secret: { secretName: {{ $console.secretName | quote }}, defaultMode: 0440 } }
        {{- end }}
  volumeClaimTemplates:
    - metadata: { name: data }
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.storage.className }}
        storageClassName: {{ . | quote }}
        {{- end }}
        resources:
          requests: { storage: {{ .Values.storage.size | quote }} }

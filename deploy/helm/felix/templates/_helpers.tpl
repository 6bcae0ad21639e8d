{{- define "felix.labels" -}}
app.kubernetes.io/name: felix
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end }}

{{/* A value as text. Helm reads numbers as floats, and would print a large one with an exponent. */}}
{{- define "felix.text" -}}
{{- if kindIs "float64" . }}
{{- if or (ge . 9007199254740992.0) (le . -9007199254740992.0) }}
{{- fail (printf "Helm has rounded the number %v; put it in quotes" .) }}
{{- end }}
{{- toJson . }}
{{- else if not (kindIs "invalid" .) }}
{{- . }}
{{- end }}
{{- end }}

{{- define "felix.image" -}}
image: "{{ .Values.image.repository }}:{{ include "felix.text" (.Values.image.tag | default .Chart.AppVersion) }}"
imagePullPolicy: {{ .Values.image.pullPolicy }}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: { drop: [ALL] }
{{- end }}

{{/* The settings that hosts and backup jobs share. */}}
{{- define "felix.pod" -}}
# A service named felix would otherwise set variables that start with FELIX_.
enableServiceLinks: false
imagePullSecrets: {{- toYaml .Values.imagePullSecrets | nindent 2 }}
nodeSelector: {{- toYaml .Values.nodeSelector | nindent 2 }}
tolerations: {{- toYaml .Values.tolerations | nindent 2 }}
securityContext:
  runAsNonRoot: true
  runAsUser: 65532
  runAsGroup: 65532
  fsGroup: 65532
  # Changing every file at each start would make the broker take its disk for a copy.
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: { type: RuntimeDefault }
{{- end }}

{{/* The name at which clients in Kubernetes reach any ready host. */}}
{{- define "felix.service" -}}
{{ .Release.Name }}-client.{{ .Release.Namespace }}.svc
{{- end }}

{{- define "felix.clientPorts" -}}
- { name: clients, port: 5000, protocol: UDP }
- { name: clients-tcp, port: 5000, protocol: TCP }
- { name: controlplane, port: 8443 }
- { name: host, port: 8445 }
- { name: kafka, port: 9092 }
{{- end }}

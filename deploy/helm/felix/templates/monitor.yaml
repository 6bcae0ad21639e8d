{{- if (.Values.serviceMonitor).enabled }}
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: {{ .Release.Name }}
  labels:
    {{- include "felix.labels" . | nindent 4 }}
    {{- with .Values.serviceMonitor.labels }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
spec:
  selector:
    matchLabels: {{- include "felix.labels" . | nindent 6 }}
  endpoints:
    {{- range list "broker" "controlplane" "kafka" }}
    - port: {{ . }}-metrics
      relabelings:
        - { action: replace, targetLabel: job, replacement: {{ . }} }
        {{- if eq . "controlplane" }}
        # Only the first three pods are members.
        - { action: keep, sourceLabels: [__meta_kubernetes_pod_name], regex: ".*-[012]" }
        {{- end }}
    {{- end }}
{{- end }}

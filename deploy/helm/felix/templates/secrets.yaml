# The hosts fill these Secrets, so the chart renders the same every time.
apiVersion: v1
kind: Secret
metadata:
  name: {{ .Release.Name }}-cluster
  labels: {{- include "felix.labels" . | nindent 4 }}
  annotations:
    # It records that a cluster exists, so it outlives the release as the volumes do.
    helm.sh/resource-policy: keep
---
apiVersion: v1
kind: Secret
metadata:
  name: {{ .Release.Name }}-ca
  labels: {{- include "felix.labels" . | nindent 4 }}
{{- if (.Values.backup).enabled }}
---
apiVersion: v1
kind: Secret
metadata:
  name: {{ .Release.Name }}-backup
  labels: {{- include "felix.labels" . | nindent 4 }}
{{- end }}

apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ .Release.Name }}-host
  labels: {{- include "felix.labels" . | nindent 4 }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: {{ .Release.Name }}-host
  labels: {{- include "felix.labels" . | nindent 4 }}
rules:
  - apiGroups: [""]
    resources: [secrets]
    verbs: [get, patch]
    resourceNames:
      - {{ .Release.Name }}-cluster
      - {{ .Release.Name }}-ca
      {{- if (.Values.backup).enabled }}
      - {{ .Release.Name }}-backup
      {{- end }}
  - { apiGroups: [apps], resources: [statefulsets], verbs: [get], resourceNames: [{{ .Release.Name | quote }}] }
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: {{ .Release.Name }}-host
  labels: {{- include "felix.labels" . | nindent 4 }}
roleRef: { apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ .Release.Name }}-host }
subjects:
  - { kind: ServiceAccount, name: {{ .Release.Name }}-host, namespace: {{ .Release.Namespace | quote }} }
{{- if .Values.zones }}
{{- $name := printf "felix-zones.%s.%s" .Release.Namespace .Release.Name }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: {{ $name }}
  labels: {{- include "felix.labels" . | nindent 4 }}
rules:
  - { apiGroups: [""], resources: [nodes], verbs: [get] }
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: {{ $name }}
  labels: {{- include "felix.labels" . | nindent 4 }}
roleRef: { apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: {{ $name }} }
subjects:
  - { kind: ServiceAccount, name: {{ .Release.Name }}-host, namespace: {{ .Release.Namespace | quote }} }
{{- end }}

apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}
  labels: {{- include "felix.labels" . | nindent 4 }}
spec:
  clusterIP: None
  # Hosts must find each other before they can become ready.
  publishNotReadyAddresses: true
  selector: {{- include "felix.labels" . | nindent 4 }}
  ports:
    - { name: clients, port: 5000, protocol: UDP }
    - { name: controlplane, port: 8443 }
    - { name: kafka, port: 9092 }
    {{- if or .Values.metrics (.Values.serviceMonitor).enabled }}
    - { name: broker-metrics, port: 8080 }
    - { name: controlplane-metrics, port: 8081 }
    - { name: kafka-metrics, port: 8082 }
    {{- end }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}-client
  labels: {{- include "felix.labels" . | nindent 4 }}
spec:
  selector: {{- include "felix.labels" . | nindent 4 }}
  ports: {{- include "felix.clientPorts" . | nindent 4 }}
{{- if (.Values.console).enabled }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}-console
  labels: {{- include "felix.labels" . | nindent 4 }}
spec:
  # A sign-in lives on one host.
  sessionAffinity: ClientIP
  selector: {{- include "felix.labels" . | nindent 4 }}
  ports:
    - { name: http, port: 80, targetPort: 8787 }
{{- end }}

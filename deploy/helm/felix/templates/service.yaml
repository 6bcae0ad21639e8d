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

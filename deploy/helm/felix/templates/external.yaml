{{- $external := .Values.external | default dict }}
{{- if $external.domain }}
{{- range $index := until (int .Values.replicas) }}
{{- $pod := printf "%s-%d" $.Release.Name $index }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ $pod }}-external
  labels: {{- include "felix.labels" $ | nindent 4 }}
  annotations:
    external-dns.alpha.kubernetes.io/hostname: {{ $pod }}.{{ $external.domain }}
    {{- with $external.annotations }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
spec:
  type: LoadBalancer
  # Hosts reach each other here too, before they are ready.
  publishNotReadyAddresses: true
  {{- with $external.sourceRanges }}
  loadBalancerSourceRanges: {{- toYaml . | nindent 4 }}
  {{- end }}
  selector:
    statefulset.kubernetes.io/pod-name: {{ $pod }}
  ports:
    {{- include "felix.clientPorts" $ | nindent 4 }}
    - { name: peers, port: 5001 }
    - { name: raft, port: 8444 }
{{- end }}
{{- end }}

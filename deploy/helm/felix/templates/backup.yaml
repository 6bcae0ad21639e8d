{{- $backup := .Values.backup | default dict }}
{{- if $backup.enabled }}
{{- if eq (empty $backup.url) (empty $backup.claimName) }}
{{- fail "set one of backup.url and backup.claimName" }}
{{- end }}
{{- if and $backup.url (not $backup.keySecretName) (not $backup.unencrypted) }}
{{- fail "a backup holds every tenant's signing key; set backup.keySecretName, or else backup.unencrypted" }}
{{- end }}
apiVersion: batch/v1
kind: CronJob
metadata:
  name: {{ .Release.Name }}-backup
  labels: {{- include "felix.labels" . | nindent 4 }}
spec:
  schedule: {{ $backup.schedule | default "0 3 * * *" | quote }}
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      backoffLimit: 2
      activeDeadlineSeconds: {{ $backup.deadlineSeconds | default 82800 | int }}
      template:
        metadata:
          # Other labels than the hosts', which keeps it out of their Services and budget.
          labels:
            app.kubernetes.io/name: felix-backup
            app.kubernetes.io/instance: {{ .Release.Name | quote }}
        spec:
          restartPolicy: Never
          automountServiceAccountToken: false
          {{- include "felix.pod" . | nindent 10 }}
          containers:
            - name: backup
              {{- include "felix.image" . | nindent 14 }}
              {{- $to := $backup.url | default "/var/lib/felix-backup" | trimSuffix "/" }}
              args:
                - felixctl
                - cluster
                - backup
                {{- if or $backup.keep $backup.incremental }}
                - {{ $to | quote }}
                {{- else }}
                # Each attempt is a new pod, and the pod's name gives it a new location.
                - {{ printf "%s/$(POD_NAME)" $to | quote }}
                {{- end }}
                {{- if $backup.keep }}
                - --keep={{ int $backup.keep }}
                {{- end }}
                {{- if $backup.incremental }}
                - --incremental
                {{- end }}
                {{- if $backup.keySecretName }}
                - --key-file=/run/felix/backup/keys
                {{- else if $backup.unencrypted }}
                - --unencrypted
                {{- end }}
                {{- if $backup.withoutHistory }}
                - --without-history
                {{- end }}
              env:
                - name: POD_NAME
                  valueFrom: { fieldRef: { fieldPath: metadata.name } }
                - { name: HOME, value: /tmp }
                - { name: FELIX_AUTH_TENANT, value: felix-system }
                - { name: FELIX_CONTROLPLANE_URL, value: "https://{{ include "felix.service" . }}:8443" }
                - { name: FELIX_CONTROLPLANE_CA, value: /run/felix/ca/ca.crt }
                - { name: FELIX_SERVICE_ACCOUNT_KEY_FILE, value: /run/felix/account/key }
              {{- with $backup.envSecretName | default (.Values.history).envSecretName }}
              envFrom:
                - secretRef: { name: {{ . | quote }} }
              {{- end }}
              resources: {{- toYaml ($backup.resources | default dict) | nindent 16 }}
              volumeMounts:
                - { name: ca, mountPath: /run/felix/ca, readOnly: true }
                - { name: account, mountPath: /run/felix/account, readOnly: true }
                - { name: tmp, mountPath: /tmp }
                {{- if $backup.keySecretName }}
                - { name: keys, mountPath: /run/felix/backup, readOnly: true }
                {{- end }}
                {{- if $backup.claimName }}
                - { name: backup, mountPath: /var/lib/felix-backup }
                {{- end }}
          volumes:
            - { name: ca, secret: { secretName: {{ .Release.Name }}-ca } }
            - { name: account, secret: { secretName: {{ .Release.Name }}-backup, defaultMode: 0440 } }
            - { name: tmp, emptyDir: {} }
            {{- with $backup.keySecretName }}
            - { name: keys, secret: { secretName: {{ . | quote }}, defaultMode: 0440 } }
            {{- end }}
            {{- with $backup.claimName }}
            - { name: backup, persistentVolumeClaim: { claimName: {{ . | quote }} } }
            {{- end }}
{{- end }}

{{- define "walser.backupContainer" -}}
{{ include "walser.jobContainer" . }}
  - name: WALSER_BACKUP_PASSWORD
    valueFrom:
      secretKeyRef: {name: {{ include "walser.backupSecret" . | quote }}, key: password}
  {{- include "walser.s3Env" . | nindent 2 }}
  {{- with .Values.backup.extraEnv }}
  {{- toYaml . | nindent 2 }}
  {{- end }}
volumeMounts:
  {{- include "walser.trustMount" . | nindent 2 }}
  {{- if .Values.s3.caSecret }}
  {{- include "walser.s3Mount" . | nindent 2 }}
  {{- end }}
{{- end }}

{{- if .Values.backup.url }}
{{- $backup := .Values.backup }}
apiVersion: batch/v1
kind: CronJob
metadata:
  {{- include "walser.metadata" (list . "-backup") | nindent 2 }}
spec:
  schedule: {{ quote $backup.schedule }}
  timeZone: {{ quote $backup.timeZone }}
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      # A second attempt goes on where the first has ended.
      backoffLimit: 2
      template:
        {{- include "walser.jobPod" . | nindent 8 }}
          serviceAccountName: {{ include "walser.name" . }}
          # Old backups go only after a complete new one.
          initContainers:
            - name: create
              args: [backup, create, {{ quote $backup.url }}]
              {{- include "walser.backupContainer" . | nindent 14 }}
          containers:
            - name: prune
              args:
                - backup
                - prune
                - {{ quote $backup.url }}
                {{- range $period, $count := $backup.keep }}
                - --keep-{{ $period }}={{ int $count }}
                {{- end }}
              {{- include "walser.backupContainer" . | nindent 14 }}
          volumes:
            {{- include "walser.trustVolume" . | nindent 12 }}
            {{- if .Values.s3.caSecret }}
            {{- include "walser.s3Volume" . | nindent 12 }}
            {{- end }}
{{- end }}

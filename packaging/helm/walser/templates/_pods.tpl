{{/* What the pods of the nodes and of the jobs share. */}}

{{- define "walser.pod" -}}
enableServiceLinks: false
automountServiceAccountToken: false
securityContext:
  {{- toYaml .Values.podSecurityContext | nindent 2 }}
{{- with .Values.image.pullSecrets }}
imagePullSecrets:
  {{- range . }}
  - name: {{ quote . }}
  {{- end }}
{{- end }}
{{- with .Values.nodeSelector }}
nodeSelector:
  {{- toYaml . | nindent 2 }}
{{- end }}
{{- with .Values.tolerations }}
tolerations:
  {{- toYaml . | nindent 2 }}
{{- end }}
{{- end }}

{{- define "walser.container" -}}
image: {{ printf "%s:%s" .Values.image.repository (.Values.image.tag | default .Chart.AppVersion) | quote }}
imagePullPolicy: {{ .Values.image.pullPolicy }}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}
{{- end }}

{{/* Has no private key. */}}
{{- define "walser.trustVolume" -}}
- name: trust
  secret:
    secretName: {{ include "walser.trustSecret" . | quote }}
    items:
      - {key: {{ include "walser.trustKey" . }}, path: ca.crt}
{{- end }}

{{/* With these variables, a command needs only `--user admin`. */}}
{{- define "walser.clientEnv" -}}
- name: WALSER_CA
  value: /etc/walser/trust/ca.crt
- name: WALSER_PASSWORD
  valueFrom:
    secretKeyRef: {name: {{ include "walser.adminSecret" . | quote }}, key: password}
{{- end }}

{{- define "walser.s3Env" -}}
- name: WALSER_REMOTE_STORAGE_CREDENTIALS
  value: {{ .Values.s3.credentials }}
{{- with .Values.s3.region }}
- name: WALSER_REMOTE_STORAGE_REGION
  value: {{ quote . }}
{{- end }}
{{- with .Values.s3.endpoint }}
- name: WALSER_REMOTE_STORAGE_ENDPOINT
  value: {{ quote . }}
{{- end }}
{{- with .Values.s3.addressing }}
- name: WALSER_REMOTE_STORAGE_ADDRESSING
  value: {{ . }}
{{- end }}
{{- if .Values.s3.caSecret }}
- name: WALSER_REMOTE_STORAGE_CA_FILE
  value: /etc/walser/s3/ca.crt
{{- end }}
{{- if .Values.s3.existingSecret }}
{{- range list "AWS_ACCESS_KEY_ID" "AWS_SECRET_ACCESS_KEY" }}
- name: {{ . }}
  valueFrom:
    secretKeyRef: {name: {{ quote $.Values.s3.existingSecret }}, key: {{ . }}}
{{- end }}
{{- end }}
{{- end }}

{{- define "walser.s3Volume" -}}
- name: s3
  secret:
    secretName: {{ quote .Values.s3.caSecret }}
    items:
      - {key: ca.crt, path: ca.crt}
{{- end }}

{{- define "walser.s3Mount" -}}
- {name: s3, mountPath: /etc/walser/s3, readOnly: true}
{{- end }}

{{/* The pod of a job, without its containers and volumes. */}}
{{- define "walser.jobPod" -}}
metadata:
  labels:
    {{- include "walser.releaseLabels" . | nindent 4 }}
    app.kubernetes.io/component: job
spec:
  restartPolicy: Never
  {{- include "walser.pod" . | nindent 2 }}
{{- end }}

{{/* A job's container that logs in as admin. It ends within `env`, so that a caller can add variables. */}}
{{- define "walser.jobContainer" -}}
{{ include "walser.container" . }}
terminationMessagePolicy: FallbackToLogsOnError
resources:
  {{- toYaml .Values.jobResources | nindent 2 }}
env:
  - name: WALSER_BOOTSTRAP_SERVER
    value: {{ include "walser.founders" . }}
  - name: WALSER_USER
    value: admin
  {{- include "walser.clientEnv" . | nindent 2 }}
{{- end }}

{{- define "walser.trustMount" -}}
- {name: trust, mountPath: /etc/walser/trust, readOnly: true}
{{- end }}

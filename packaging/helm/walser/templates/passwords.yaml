{{- /* Each password is made once. An upgrade reads it back, and an uninstall leaves it beside the volumes. */}}
{{- $wanted := dict "admin" (not .Values.admin.existingSecret) }}
{{- $_ := set $wanted "monitor" (and .Values.monitoring.enabled (not .Values.monitoring.existingSecret)) }}
{{- $_ := set $wanted "backup" (and .Values.backup.url (not .Values.backup.existingSecret)) }}
{{- range $purpose, $isWanted := $wanted }}
{{- if $isWanted }}
{{- $found := lookup "v1" "Secret" $.Release.Namespace (printf "%s-%s" (include "walser.name" $) $purpose) }}
---
apiVersion: v1
kind: Secret
metadata:
  {{- include "walser.metadata" (list $ (printf "-%s" $purpose)) | nindent 2 }}
  annotations:
    helm.sh/resource-policy: keep
data:
  {{- if ne $purpose "backup" }}
  username: {{ b64enc $purpose }}
  {{- end }}
  password: {{ dig "data" "password" (randAlphaNum 32 | b64enc) $found | quote }}
{{- end }}
{{- end }}

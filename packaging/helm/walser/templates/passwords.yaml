{{- /* A hook makes each missing password. Helm does not manage it afterwards, so no upgrade, rollback or uninstall changes it. */}}
{{- $wanted := dict "admin" (not .Values.admin.existingSecret) }}
{{- $_ := set $wanted "monitor" (and .Values.monitoring.enabled (not .Values.monitoring.existingSecret)) }}
{{- $_ := set $wanted "backup" (and .Values.backup.url (not .Values.backup.existingSecret)) }}
{{- $_ := set $wanted "owner" (and .Values.tieredStorage.url (not .Values.tieredStorage.existingSecret)) }}
{{- range $purpose, $isWanted := $wanted }}
{{- if and $isWanted (not (lookup "v1" "Secret" $.Release.Namespace (printf "%s-%s" (include "walser.name" $) $purpose))) }}
---
apiVersion: v1
kind: Secret
metadata:
  {{- include "walser.metadata" (list $ (printf "-%s" $purpose)) | nindent 2 }}
  annotations:
    helm.sh/hook: pre-install,pre-upgrade
    helm.sh/hook-weight: "-1"
data:
  {{- if has $purpose (list "admin" "monitor") }}
  username: {{ b64enc $purpose }}
  {{- end }}
  password: {{ randAlphaNum 32 | b64enc }}
{{- end }}
{{- end }}

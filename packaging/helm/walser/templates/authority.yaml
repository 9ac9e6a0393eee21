{{- /* Both are hooks, so that a rollback cannot bring a replaced authority back, and an uninstall leaves them.
       Helm deletes a hook's object before it creates it, so they are rendered only when they change. They come after the checks. */}}
{{- if include "walser.ownsAuthority" . }}
{{- $authorities := include "walser.authorities" . | fromJson }}
{{- $trusted := print $authorities.signer.certificate (get $authorities.other "certificate") }}
{{- $secret := lookup "v1" "Secret" .Release.Namespace (include "walser.tlsSecret" .) }}
{{- if or (not $secret) (ne (dig "data" "phase" "" $secret | b64dec) (include "walser.authorityPhase" .)) }}
apiVersion: v1
kind: Secret
metadata:
  {{- include "walser.metadata" (list . "-authority") | nindent 2 }}
  annotations:
    helm.sh/hook: pre-install,pre-upgrade
    helm.sh/hook-weight: "2"
type: kubernetes.io/tls
data:
  tls.key: {{ b64enc $authorities.signer.key }}
  tls.crt: {{ b64enc $trusted }}
  signer.crt: {{ b64enc $authorities.signer.certificate }}
  other.key: {{ get $authorities.other "key" | b64enc | quote }}
  other.crt: {{ get $authorities.other "certificate" | b64enc | quote }}
  phase: {{ include "walser.authorityPhase" . | b64enc | quote }}
{{- end }}
{{- $published := lookup "v1" "ConfigMap" .Release.Namespace (printf "%s-ca" (include "walser.name" .)) }}
{{- if ne (dig "data" "ca.crt" "" $published) $trusted }}
---
# Clients mount this, so that they need no access to the key.
apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "walser.metadata" (list . "-ca") | nindent 2 }}
  annotations:
    helm.sh/hook: pre-install,pre-upgrade
    helm.sh/hook-weight: "2"
data:
  ca.crt: {{ quote $trusted }}
{{- end }}
{{- end }}

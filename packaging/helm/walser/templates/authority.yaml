{{- if include "walser.ownsAuthority" . }}
{{- $authorities := include "walser.authorities" . | fromJson }}
{{- $trusted := print $authorities.signer.certificate (get $authorities.other "certificate") }}
apiVersion: v1
kind: Secret
metadata:
  {{- include "walser.metadata" (list . "-authority") | nindent 2 }}
  annotations:
    helm.sh/resource-policy: keep
type: kubernetes.io/tls
data:
  tls.key: {{ b64enc $authorities.signer.key }}
  tls.crt: {{ b64enc $trusted }}
  signer.crt: {{ b64enc $authorities.signer.certificate }}
  other.key: {{ get $authorities.other "key" | b64enc | quote }}
  other.crt: {{ get $authorities.other "certificate" | b64enc | quote }}
  phase: {{ include "walser.authorityPhase" . | b64enc | quote }}
---
# Clients mount this, so that they need no access to the key.
apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "walser.metadata" (list . "-ca") | nindent 2 }}
data:
  ca.crt: {{ quote $trusted }}
{{- end }}

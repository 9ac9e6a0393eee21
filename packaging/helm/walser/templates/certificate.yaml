{{- if .Values.tls.certManager.issuerRef }}
{{- $hosts := prepend (include "walser.sharedHosts" . | splitList ",") (printf "*.%s" (include "walser.nodesDomain" .)) }}
{{- if .Values.external.enabled }}
{{- range until (int .Values.replicas) }}
{{- $hosts = append $hosts (replace "{node}" (toString .) $.Values.external.nodeHost) }}
{{- end }}
{{- end }}
{{- $addresses := list }}
{{- $names := list }}
{{- range uniq $hosts }}
{{- if regexMatch "^[0-9.]+$|:" . }}
{{- $addresses = append $addresses . }}
{{- else }}
{{- $names = append $names . }}
{{- end }}
{{- end }}
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  {{- include "walser.metadata" (list . "") | nindent 2 }}
spec:
  secretName: {{ include "walser.certificateSecret" . }}
  issuerRef:
    {{- toYaml .Values.tls.certManager.issuerRef | nindent 4 }}
  subject:
    organizations: [Walser]
  # A node shows it to the other nodes as a client too.
  usages: [digital signature, server auth, client auth]
  privateKey: {algorithm: ECDSA, size: 256, rotationPolicy: Always}
  dnsNames:
    {{- toYaml $names | nindent 4 }}
  {{- with $addresses }}
  ipAddresses:
    {{- toYaml . | nindent 4 }}
  {{- end }}
{{- end }}

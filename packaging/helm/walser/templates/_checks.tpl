{{/* Refuses the combinations of values that the schema cannot explain well. */}}
{{- define "walser.checks" -}}
{{- $tls := .Values.tls -}}
{{- $sources := compact (list $tls.authoritySecret $tls.certificateSecret $tls.certManager.issuerRef) -}}
{{- if gt (len $sources) 1 -}}
  {{- fail "choose one of tls.authoritySecret, tls.certificateSecret and tls.certManager.issuerRef" -}}
{{- end -}}
{{- if and $sources $tls.replaceAuthority -}}
  {{- fail "tls.replaceAuthority replaces only the chart's own authority; change your secret instead" -}}
{{- end -}}

{{- if and $tls.trustSecret (not (include "walser.certificateSecret" .)) -}}
  {{- fail "tls.trustSecret needs tls.certificateSecret or tls.certManager.issuerRef" -}}
{{- end -}}

{{- $superUsers := get (.Values.settings | default dict) "super.users" | toString -}}
{{- if and $superUsers (not (regexMatch "^User:admin(;|$)" $superUsers)) -}}
  {{- fail "the chart's jobs log in as admin; begin super.users with User:admin" -}}
{{- end -}}

{{- if eq (int .Values.replicas) 2 -}}
  {{- fail "two nodes stop when one of them does; set replicas to 1, or to 3 or more" -}}
{{- end -}}

{{- if and .Values.zones.enabled (not .Values.zones.podsHaveLabel) (semverCompare "<1.35.0-0" .Capabilities.KubeVersion.Version) -}}
  {{- fail "zones.enabled needs the label topology.kubernetes.io/zone on pods, which Kubernetes 1.35 adds; if this cluster adds it too, set zones.podsHaveLabel" -}}
{{- end -}}

{{- if and .Values.backup.url (not (add .Values.backup.keep.daily .Values.backup.keep.weekly .Values.backup.keep.monthly)) -}}
  {{- fail "backup.keep keeps no backup; raise daily, weekly or monthly" -}}
{{- end -}}

{{- if .Values.external.enabled -}}
  {{- include "walser.externalChecks" . -}}
{{- end -}}
{{- end }}

{{- define "walser.externalChecks" -}}
{{- $external := .Values.external -}}
{{- $port := toString $external.nodePort -}}
{{- if not $external.nodeHost -}}
  {{- fail "external.enabled needs external.nodeHost, such as walser-{node}.example.com" -}}
{{- end -}}
{{- if and (gt (int .Values.replicas) 1) (not (contains "{node}" (print $external.nodeHost $port))) -}}
  {{- fail "each node needs an address of its own; put {node} into external.nodeHost or external.nodePort" -}}
{{- end -}}
{{- if and (eq $external.type "NodePort") (gt (int .Values.replicas) 1) (not (contains "{node}" $port)) -}}
  {{- fail "with NodePort, each node needs a port of its own; set external.nodePort to a value such as 3190{node}" -}}
{{- end -}}
{{- if and (eq $external.type "NodePort") $external.sourceRanges -}}
  {{- fail "external.sourceRanges works only with load balancers; guard node ports with a firewall" -}}
{{- end -}}
{{- if gt (replace "{node}" (sub .Values.replicas 1 | toString) $port | atoi) 65535 -}}
  {{- fail "external.nodePort gives the last node a port above 65535" -}}
{{- end -}}
{{- if and (contains "{hostIP}" $external.nodeHost) (include "walser.certificateSecret" .) -}}
  {{- fail "one certificate for all nodes cannot name {hostIP}; put a host name into external.nodeHost" -}}
{{- end -}}
{{- end }}

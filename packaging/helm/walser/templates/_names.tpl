{{/* Names, labels, hosts and ports. */}}

{{/* A CronJob's name has at most 52 characters, which leaves 40 for this. */}}
{{- define "walser.name" -}}
{{- $ofRelease := contains "walser" .Release.Name | ternary .Release.Name (printf "%s-walser" .Release.Name) -}}
{{- .Values.fullnameOverride | default $ofRelease | trunc 40 | trimSuffix "-" -}}
{{- end }}

{{- define "walser.releaseLabels" -}}
app.kubernetes.io/name: walser
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end }}

{{/* Selects the nodes, and not the pods of jobs. */}}
{{- define "walser.selector" -}}
{{ include "walser.releaseLabels" . }}
app.kubernetes.io/component: node
{{- end }}

{{- define "walser.labels" -}}
{{ include "walser.releaseLabels" . }}
app.kubernetes.io/version: {{ .Chart.AppVersion | quote }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
{{- end }}

{{/* The name, the namespace and the labels of an object. Takes the root and the end of the name. */}}
{{- define "walser.metadata" -}}
{{- $root := first . -}}
name: {{ include "walser.name" $root }}{{ last . }}
namespace: {{ $root.Release.Namespace | quote }}
labels:
  {{- include "walser.labels" $root | nindent 2 }}
{{- end }}

{{- define "walser.serviceHost" -}}
{{ include "walser.name" . }}.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
{{- end }}

{{/* Each pod has its name below this domain. */}}
{{- define "walser.nodesDomain" -}}
{{ include "walser.name" . }}-nodes.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
{{- end }}

{{/* Resolves to the pods that are ready and do not stop. */}}
{{- define "walser.readyHost" -}}
{{ include "walser.name" . }}-ready.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
{{- end }}

{{/* The first three nodes, which found the cluster and outlast every scale-down. */}}
{{- define "walser.founders" -}}
{{- $addresses := list -}}
{{- range until (min 3 .Values.replicas | int) -}}
{{- $addresses = append $addresses (printf "%s-%d.%s:9092" (include "walser.name" $) . (include "walser.nodesDomain" $)) -}}
{{- end -}}
{{- join "," $addresses -}}
{{- end }}

{{/* The hosts that every node's certificate has beside its own, with commas between them. */}}
{{- define "walser.sharedHosts" -}}
{{- $name := include "walser.name" . -}}
{{- $inNamespace := printf "%s.%s" $name .Release.Namespace -}}
{{- $hosts := list $name $inNamespace (printf "%s.svc" $inNamespace) (include "walser.serviceHost" .) (include "walser.readyHost" .) -}}
{{- if and .Values.external.enabled .Values.external.host -}}
{{- $hosts = append $hosts .Values.external.host -}}
{{- end -}}
{{- concat $hosts .Values.tls.extraHosts | uniq | join "," -}}
{{- end }}

{{/* The protocols that can be switched off, by their key in the values. */}}
{{- define "walser.protocols" -}}
amqp: {name: amqp, port: 5671, setting: amqp.listeners}
amqpManagement: {name: amqp-management, port: 15671, setting: amqp.management.listeners}
amqpMetrics: {name: amqp-metrics, port: 15691, setting: amqp.metrics.listeners}
mqtt: {name: mqtt, port: 8883, setting: mqtt.listeners}
nats: {name: nats, port: 4222, setting: nats.listeners}
rocketmq: {name: rocketmq, port: 8081, setting: rocketmq.listeners}
rocketmqRemoting: {name: remoting, port: 9876, setting: rocketmq.remoting.listeners}
stomp: {name: stomp, port: 61614, setting: stomp.listeners}
{{- end }}

{{/* The open ports beside Kafka's, as a map from name to number. */}}
{{- define "walser.ports" -}}
https: 9644
{{- range $key, $protocol := include "walser.protocols" . | fromYaml }}
{{- if get $.Values.protocols $key }}
{{ $protocol.name }}: {{ $protocol.port }}
{{- end }}
{{- end }}
{{- end }}

{{/* Not empty if the nodes show a certificate that somebody else has issued. */}}
{{- define "walser.certificateSecret" -}}
{{- if .Values.tls.certManager.issuerRef -}}
{{ include "walser.name" . }}-certificate
{{- else -}}
{{ .Values.tls.certificateSecret }}
{{- end -}}
{{- end }}

{{/* The secret with tls.key and tls.crt: of the nodes, or else of the authority. */}}
{{- define "walser.tlsSecret" -}}
{{ include "walser.certificateSecret" . | default .Values.tls.authoritySecret | default (printf "%s-authority" (include "walser.name" .)) }}
{{- end }}

{{/* The secret with the certificates that nodes and clients trust. */}}
{{- define "walser.trustSecret" -}}
{{ .Values.tls.trustSecret | default (include "walser.tlsSecret" .) }}
{{- end }}

{{/* The key of the certificates in that secret. */}}
{{- define "walser.trustKey" -}}
{{ include "walser.certificateSecret" . | empty | ternary "tls.crt" "ca.crt" }}
{{- end }}

{{- define "walser.adminSecret" -}}
{{ .Values.admin.existingSecret | default (printf "%s-admin" (include "walser.name" .)) }}
{{- end }}

{{- define "walser.monitorSecret" -}}
{{ .Values.monitoring.existingSecret | default (printf "%s-monitor" (include "walser.name" .)) }}
{{- end }}

{{- define "walser.backupSecret" -}}
{{ .Values.backup.existingSecret | default (printf "%s-backup" (include "walser.name" .)) }}
{{- end }}

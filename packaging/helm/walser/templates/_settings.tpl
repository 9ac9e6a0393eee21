{{/* The settings that the chart decides, as a map. Kubernetes replaces each $(VARIABLE). */}}
{{- define "walser.settings" -}}
{{- $own := printf "$(POD).%s" (include "walser.nodesDomain" .) -}}
{{- $external := .Values.external -}}
{{- /* Beside the volume's lost+found. */ -}}
log.dirs: /var/lib/walser/data
cluster.join: {{ include "walser.founders" . }}
allow.insecure.listeners: "false"
inter.broker.listener.name: INSIDE
{{- if $external.enabled }}
{{- $outside := printf "%s:%v" $external.nodeHost $external.nodePort | replace "{node}" "$(WALSER_NODE_ID)" | replace "{hostIP}" "$(HOST_IP)" }}
listeners: INSIDE://0.0.0.0:9092,OUTSIDE://0.0.0.0:9094
listener.security.protocol.map: INSIDE:SASL_SSL,OUTSIDE:SASL_SSL
advertised.listeners: INSIDE://{{ $own }}:9092,OUTSIDE://{{ $outside }}
{{- else }}
listeners: INSIDE://0.0.0.0:9092
listener.security.protocol.map: INSIDE:SASL_SSL
advertised.listeners: INSIDE://{{ $own }}:9092
{{- end }}
http.listeners: https://0.0.0.0:9644
{{- range $key, $protocol := include "walser.protocols" . | fromYaml }}
{{ $protocol.setting }}: {{ get $.Values.protocols $key | ternary (printf "0.0.0.0:%v" $protocol.port) "" | quote }}
{{- end }}
{{- if include "walser.certificateSecret" . }}
ssl.keystore.location: /etc/walser/tls
ssl.truststore.location: /etc/walser/trust/ca.crt
cluster.node.hosts: "*.{{ include "walser.nodesDomain" . }}"
{{- else }}
cluster.authority.location: /etc/walser/tls
ssl.certificate.hosts: {{ include "walser.sharedHosts" . | quote }}
{{- end }}
{{- if .Values.zones.enabled }}
broker.rack: $(ZONE)
{{- end }}
{{- with .Values.tieredStorage.url }}
remote.storage.url: {{ quote . }}
{{- end }}
{{- end }}

{{/* The settings that `settings` may replace. */}}
{{- define "walser.defaultSettings" -}}
{{- if .Values.protocols.nats }}
nats.advertised.address: $(POD).{{ include "walser.nodesDomain" . }}:4222
{{- end }}
{{- if .Values.protocols.rocketmqRemoting }}
{{- /* A route has one address, and clients keep it for 30 seconds. So it names a balancer. */}}
{{- $isBalanced := and .Values.external.enabled (eq .Values.external.type "LoadBalancer") }}
rocketmq.remoting.advertised.address: {{ and $isBalanced .Values.external.host | default (include "walser.serviceHost" .) }}:9876
{{- end }}
{{- end }}

{{/* All settings as arguments of `walser start`. */}}
{{- define "walser.settingArguments" -}}
{{- $decided := include "walser.settings" . | fromYaml -}}
{{- $all := include "walser.defaultSettings" . | fromYaml -}}
{{- range $key, $value := .Values.settings -}}
  {{- if or (hasKey $decided $key) (has $key (list "node.id" "broker.id" "admin.password" "http.path.prefix")) -}}
    {{- fail (printf "settings has %s, which the chart decides; take it out" $key) -}}
  {{- end -}}
  {{- /* Helm would print a large number as 1e+06. */ -}}
  {{- $_ := set $all $key (kindIs "string" $value | ternary $value (toJson $value)) -}}
{{- end -}}
{{- range $key, $value := mergeOverwrite $all $decided }}
- {{ printf "--set=%s=%s" $key $value | quote }}
{{- end }}
{{- end }}

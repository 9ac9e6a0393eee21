{{- if .Values.monitoring.enabled }}
{{- $monitoring := .Values.monitoring }}
{{- $job := printf "%s/%s" .Release.Namespace (include "walser.name" .) }}
apiVersion: batch/v1
kind: Job
metadata:
  {{- include "walser.metadata" (list . "-monitor") | nindent 2 }}
  annotations:
    helm.sh/hook: post-install,post-upgrade
    helm.sh/hook-weight: "2"
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  # Without --wait, Helm starts it before the nodes are ready.
  backoffLimit: 8
  ttlSecondsAfterFinished: 86400
  template:
    {{- include "walser.jobPod" . | nindent 4 }}
      initContainers:
        - name: user
          args: [user, password, monitor, --create, --password-file=/etc/walser/monitor/password]
          {{- include "walser.jobContainer" . | nindent 10 }}
          volumeMounts:
            {{- include "walser.trustMount" . | nindent 12 }}
            - {name: monitor, mountPath: /etc/walser/monitor, readOnly: true}
      containers:
        - name: rights
          args: [acl, allow, monitor, --action=describe, --cluster, "--topic=*", "--group=*"]
          {{- include "walser.jobContainer" . | nindent 10 }}
          volumeMounts:
            {{- include "walser.trustMount" . | nindent 12 }}
      volumes:
        {{- include "walser.trustVolume" . | nindent 8 }}
        - name: monitor
          secret:
            secretName: {{ include "walser.monitorSecret" . | quote }}
{{- if $monitoring.podMonitor }}
---
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  {{- include "walser.metadata" (list . "") | nindent 2 }}
    {{- with $monitoring.labels }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
spec:
  selector:
    matchLabels:
      {{- include "walser.selector" . | nindent 6 }}
  podMetricsEndpoints:
    - port: https
      scheme: https
      path: /metrics
      params:
        view: [{{ $monitoring.view }}]
      interval: {{ $monitoring.interval }}
      basicAuth:
        username: {name: {{ include "walser.monitorSecret" . | quote }}, key: username}
        password: {name: {{ include "walser.monitorSecret" . | quote }}, key: password}
      tlsConfig:
        serverName: {{ include "walser.serviceHost" . }}
        ca:
          {{- if include "walser.ownsAuthority" . }}
          configMap: {name: {{ include "walser.name" . }}-ca, key: ca.crt}
          {{- else }}
          secret: {name: {{ include "walser.trustSecret" . | quote }}, key: {{ include "walser.trustKey" . }}}
          {{- end }}
      relabelings:
        - {action: replace, targetLabel: job, replacement: {{ quote $job }}}
{{- end }}
{{- if $monitoring.alerts }}
---
# files/alerts.json is a copy of packaging/alerts.json, and a test keeps them equal. Each rule here sees only this release.
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  {{- include "walser.metadata" (list . "") | nindent 2 }}
    {{- with $monitoring.labels }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
spec:
  groups:
    {{- range (.Files.Get "files/alerts.json" | fromJson).groups }}
    {{- range .rules }}
    {{- $scoped := regexReplaceAll `(walser_\w+)\{` .expr (printf `${1}{job="%s",` $job) }}
    {{- $_ := set . "expr" (regexReplaceAll `(walser_\w+)([^\w{]|$)` $scoped (printf `${1}{job="%s"}${2}` $job)) }}
    {{- end }}
    {{- toYaml (list .) | nindent 4 }}
    {{- end }}
    - name: walser-scrapes
      rules:
        - alert: WalserNotScraped
          expr: up{job="{{ $job }}"} == 0 or absent(up{job="{{ $job }}"})
          for: 5m
          labels: {severity: warning}
          annotations:
            summary: Prometheus gets no metrics from a node, so other alerts may be missing. Check its pod.
{{- end }}
{{- end }}

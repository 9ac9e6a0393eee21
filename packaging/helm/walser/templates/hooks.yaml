{{- $current := lookup "apps/v1" "StatefulSet" .Release.Namespace (include "walser.name" .) }}
{{- include "walser.requireStop" (list . $current) }}
{{- $before := dig "spec" "replicas" 0 $current | int }}
{{- $after := int .Values.replicas }}
{{- /* The run after an upgrade fails the release if a removed node has joined anew before its pod was deleted.
       A rollback renders nothing, so every revision brings this hook along. */}}
{{- $events := or (gt $before $after) .Values.removeSurplusNodes | ternary "pre-upgrade,post-upgrade,pre-rollback" "pre-rollback" }}
# Moves all replicas off the surplus nodes, and removes them. If that fails, the StatefulSet keeps its size.
apiVersion: batch/v1
kind: Job
metadata:
  {{- include "walser.metadata" (list . "-shrink") | nindent 2 }}
  annotations:
    helm.sh/hook: {{ $events }}
    helm.sh/hook-weight: "0"
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  backoffLimit: 1
  ttlSecondsAfterFinished: 86400
  template:
    {{- include "walser.jobPod" . | nindent 4 }}
      containers:
        - name: remove
          args: [cluster, remove, "{{ $after }}", --and-higher]
          {{- include "walser.jobContainer" . | nindent 10 }}
          volumeMounts:
            {{- include "walser.trustMount" . | nindent 12 }}
      volumes:
        {{- include "walser.trustVolume" . | nindent 8 }}
{{- if and (gt (min $before $after) 1) .Values.rollout.checkSeconds }}
---
# Refuses an upgrade while the cluster needs the node that a rollout stops first.
apiVersion: batch/v1
kind: Job
metadata:
  {{- include "walser.metadata" (list . "-check") | nindent 2 }}
  annotations:
    helm.sh/hook: pre-upgrade
    helm.sh/hook-weight: "1"
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  backoffLimit: 0
  ttlSecondsAfterFinished: 86400
  template:
    {{- include "walser.jobPod" . | nindent 4 }}
      containers:
        - name: check
          args:
            - cluster
            - check
            - --can-stop={{ sub (min $before $after) 1 }}
            - --stop-hook
            - --wait={{ int .Values.rollout.checkSeconds }}
            - --bootstrap-server={{ include "walser.readyHost" . }}:9092
          {{- include "walser.jobContainer" . | nindent 10 }}
          volumeMounts:
            {{- include "walser.trustMount" . | nindent 12 }}
      volumes:
        {{- include "walser.trustVolume" . | nindent 8 }}
{{- end }}

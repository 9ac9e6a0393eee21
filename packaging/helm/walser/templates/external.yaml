{{- if .Values.external.enabled }}
{{- $external := .Values.external }}
{{- $isBalanced := eq $external.type "LoadBalancer" }}
{{- $dnsKey := "external-dns.alpha.kubernetes.io/hostname" }}
{{- $annotations := toYaml $external.annotations | replace "{node}" "outside" | fromYaml }}
{{- if and $isBalanced (regexMatch "[a-z]" $external.host) }}
{{- $annotations = merge $annotations (dict $dnsKey $external.host) }}
{{- end }}
apiVersion: v1
kind: Service
metadata:
  {{- include "walser.metadata" (list . "-outside") | nindent 2 }}
  annotations:
    {{- toYaml $annotations | nindent 4 }}
spec:
  type: {{ $external.type }}
  {{- if and $isBalanced $external.sourceRanges }}
  loadBalancerSourceRanges: {{ toJson $external.sourceRanges }}
  {{- end }}
  selector:
    {{- include "walser.selector" . | nindent 4 }}
  ports:
    - {name: kafka, port: 9094}
    {{- range $name, $port := include "walser.ports" . | fromYaml }}
    - {name: {{ $name }}, port: {{ $port }}}
    {{- end }}
{{- range until (int .Values.replicas) }}
{{- $node := toString . }}
{{- $host := replace "{node}" $node $external.nodeHost }}
{{- $port := toString $external.nodePort | replace "{node}" $node }}
{{- $annotations := toYaml $external.annotations | replace "{node}" $node | fromYaml }}
{{- if and $isBalanced (contains "{node}" $external.nodeHost) (regexMatch "[a-z]" $host) }}
{{- $annotations = merge $annotations (dict $dnsKey $host) }}
{{- end }}
---
apiVersion: v1
kind: Service
metadata:
  {{- include "walser.metadata" (list $ (printf "-%s" $node)) | nindent 2 }}
  annotations:
    {{- toYaml $annotations | nindent 4 }}
spec:
  type: {{ $external.type }}
  {{- if and $isBalanced $external.sourceRanges }}
  loadBalancerSourceRanges: {{ toJson $external.sourceRanges }}
  {{- end }}
  # A node leads some partitions before it is ready, and while it waits to stop.
  publishNotReadyAddresses: true
  selector:
    {{- include "walser.selector" $ | nindent 4 }}
    statefulset.kubernetes.io/pod-name: {{ include "walser.name" $ }}-{{ $node }}
  ports:
    - name: kafka
      port: {{ $port }}
      targetPort: 9094
      {{- if not $isBalanced }}
      nodePort: {{ $port }}
      {{- end }}
{{- end }}
{{- end }}

{{/* Not empty if the image is of release 1.1.0 or later. A tag that is no version counts as such a release. */}}
{{- define "walser.hasLink" -}}
{{- $tag := .Values.image.tag | toString -}}
{{- if not (and (regexMatch "^v?[0-9]+\\.[0-9]+\\.[0-9]+$" $tag) (semverCompare "<1.1.0" $tag)) }}true{{ end -}}
{{- end }}

{{/* Refuses a rolling restart from release 1.0.0 or older. Takes the root and the current StatefulSet. */}}
{{- define "walser.requireStop" -}}
{{- $root := first . -}}
{{- $current := last . -}}
{{- $running := max (dig "spec" "replicas" 0 $current) (dig "status" "replicas" 0 $current) -}}
{{- $isOld := not (dig "metadata" "annotations" "walser/link" "" $current) -}}
{{- if and $isOld (gt $running 1) (include "walser.hasLink" $root) -}}
  {{- fail (printf "nodes of release 1.0.0 or older cannot run beside newer ones, so all of them have to stop once. No pod has changed. Run 'kubectl scale statefulset %s --replicas=0', wait until the pods are gone, and upgrade again" (include "walser.name" $root)) -}}
{{- end -}}
{{- end }}

{{/*
The chart's own authority. Its secret holds the state of a replacement:

| phase  | signs | also trusted |
| trust  | old   | new          |
| sign   | new   | old          |
| finish | new   |              |

Each phase changes an annotation of the pods. So a complete rollout shows that every node has the phase.
*/}}

{{/* Not empty if the chart makes the authority. */}}
{{- define "walser.ownsAuthority" -}}
{{- if not (or .Values.tls.authoritySecret (include "walser.certificateSecret" .)) }}true{{ end -}}
{{- end }}

{{/* The phase after this upgrade. It is empty until the first replacement. */}}
{{- define "walser.authorityPhase" -}}
{{- $secret := lookup "v1" "Secret" .Release.Namespace (include "walser.tlsSecret" .) -}}
{{- .Values.tls.replaceAuthority | default (dig "data" "phase" "" $secret | b64dec) -}}
{{- end }}

{{/* Clients find an authority by its name, so two must never share one. */}}
{{- define "walser.newAuthority" -}}
{{- $authority := genCA (printf "Walser CA %s" (randAlphaNum 12)) 7300 -}}
{{- dict "key" $authority.Key "certificate" $authority.Cert | toYaml -}}
{{- end }}

{{/* Fails unless all pods are ready and have a phase. Takes the root and the phase. */}}
{{- define "walser.requireRolledOut" -}}
{{- $root := first . -}}
{{- $name := include "walser.name" $root -}}
{{- with lookup "apps/v1" "StatefulSet" $root.Release.Namespace $name -}}
  {{- $wanted := int .spec.replicas -}}
  {{- $hasPhase := eq (dig "metadata" "annotations" "walser/authority-phase" "" .spec.template) (last $) -}}
  {{- $isSeen := eq (dig "observedGeneration" 0 .status | int) (int .metadata.generation) -}}
  {{- $isUpdated := eq (dig "updatedReplicas" 0 .status | int) $wanted -}}
  {{- $isReady := eq (dig "readyReplicas" 0 .status | int) $wanted -}}
  {{- if not (and $hasPhase $isSeen $isUpdated $isReady) -}}
    {{- fail (printf "not all nodes run with the phase %s yet; wait for 'kubectl rollout status statefulset/%s'. After a rollback, first upgrade with tls.replaceAuthority=%s again" (last $) $name (last $)) -}}
  {{- end -}}
{{- end -}}
{{- end }}

{{/* `signer` and perhaps `other` after this upgrade, each with `key` and `certificate`. It may make a key, so call it only once. */}}
{{- define "walser.authorities" -}}
{{- $name := include "walser.tlsSecret" . -}}
{{- $data := dig "data" dict (lookup "v1" "Secret" .Release.Namespace $name) -}}
{{- $before := get $data "phase" | b64dec -}}
{{- $after := include "walser.authorityPhase" . -}}
{{- $signer := dict "key" (get $data "tls.key" | b64dec) "certificate" (get $data "signer.crt" | b64dec) -}}
{{- $other := dict "key" (get $data "other.key" | b64dec) "certificate" (get $data "other.crt" | b64dec) -}}
{{- $next := get (dict "" "trust" "trust" "sign" "sign" "finish" "finish" "trust") $before -}}

{{- if not $data -}}
  {{- if has $after (list "trust" "sign") -}}
    {{- fail (printf "tls.replaceAuthority finds no secret %s; it needs an installed release, and a tool that renders with lookup" $name) -}}
  {{- end -}}
  {{- if lookup "apps/v1" "StatefulSet" .Release.Namespace (include "walser.name" .) -}}
    {{- fail (printf "the secret %s is missing, and the running nodes would not trust a new authority; restore it, or uninstall and install" $name) -}}
  {{- end -}}
  {{- $signer = include "walser.newAuthority" . | fromYaml -}}
{{- else if eq $after $before -}}
{{- else if ne $after $next -}}
  {{- fail (printf "the next value of tls.replaceAuthority is %s, not %s; the order is trust, sign, finish" $next $after) -}}
{{- else if eq $after "trust" -}}
  {{- $other = include "walser.newAuthority" . | fromYaml -}}
{{- else if eq $after "sign" -}}
  {{- include "walser.requireRolledOut" (list . $before) -}}
  {{- $old := dict "certificate" $signer.certificate -}}
  {{- $signer = $other -}}
  {{- $other = $old -}}
{{- else -}}
  {{- include "walser.requireRolledOut" (list . $before) -}}
  {{- $other = dict -}}
{{- end -}}
{{- dict "signer" $signer "other" $other | toJson -}}
{{- end }}

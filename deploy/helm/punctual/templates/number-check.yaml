{{/*
Renders nothing, but rejects the numbers that would reach a pod with other digits. Helm reads each number of a values
file as a float64, which has 15 exact digits, and all integers below 2^53. The integers of --set are exact.
*/}}
{{- define "punctual.checkNumbers" }}
{{- if kindIs "map" .value }}
{{- range $key, $value := .value }}
{{- include "punctual.checkNumbers" (dict "path" (list $.path $key | compact | join ".") "value" $value) }}
{{- end }}
{{- else if kindIs "slice" .value }}
{{- range $index, $value := .value }}
{{- include "punctual.checkNumbers" (dict "path" (printf "%s[%d]" $.path $index) "value" $value) }}
{{- end }}
{{- else if kindIs "float64" .value }}
{{- $isFraction := ne .value (floor .value) }}
{{- $isTooLarge := or (ge .value 9007199254740992.0) (le .value -9007199254740992.0) }}
{{- /* A small fraction of 16 digits is usually a quantity that a program has printed. A large one is an ID. */}}
{{- $format := ternary "%.15g" "%.16g" (ge .value 1000000.0) }}
{{- $isTooPrecise := and $isFraction (ne .value (printf $format .value | float64)) }}
{{- /* The tag 1.10 would become 1.1, and the tag 0 would select the default. */}}
{{- $isChangedTag := and (hasSuffix "image.tag" .path) (or $isFraction (not .value)) }}
{{- if or $isTooLarge $isTooPrecise $isChangedTag }}
{{- fail (printf "%s: Helm reads this as the number %s, which may be rounded or shortened. Put the value in quotes" .path (toJson .value)) }}
{{- end }}
{{- end }}
{{- end }}

{{- include "punctual.checkNumbers" (dict "path" "" "value" (omit .Values "global")) }}

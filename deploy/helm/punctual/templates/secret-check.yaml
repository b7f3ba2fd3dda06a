{{- /*
A missing key would only show as pods that never start. A missing Secret is accepted, because `helm template` sees no
cluster, and an operator may still be creating it.
*/}}
{{- $name := include "punctual.secretName" . }}
{{- with lookup "v1" "Secret" .Release.Namespace $name }}
{{- $data := .data | default dict }}
{{- $keys := list "DATABASE_URL" "REDIS_URL" "BROKER_URL" "SECRET_KEY" "PUNCTUAL_ADMIN_KEY" }}
{{- if $.Values.flower.enabled }}
{{- $keys = append $keys "FLOWER_BASIC_AUTH" }}
{{- end }}
{{- range $keys }}
{{- if not (get $data .) }}
{{- fail (printf "existingSecret: the Secret %q has no value for %s. Add this key to it" $name .) }}
{{- end }}
{{- end }}
{{- end }}

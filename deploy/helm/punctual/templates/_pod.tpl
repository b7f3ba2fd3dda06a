{{/* The parts that all pods share. Each template takes a process: see _helpers.tpl. */}}

{{/* The prefix and the files leave the common names, such as DATABASE_URL, to the user's code. */}}
{{- define "punctual.storeSecrets" -}}
PUNCTUAL_DATABASE_URL: DATABASE_URL
PUNCTUAL_REDIS_URL: REDIS_URL
BROKER_URL: BROKER_URL
{{- end }}

{{- define "punctual.podMetadata" -}}
labels:
  {{- merge (include "punctual.labels" . | fromYaml) (.values.podLabels | default dict) (.root.Values.podLabels | default dict) | toYaml | nindent 2 }}
{{- with merge dict (.values.podAnnotations | default dict) (.root.Values.podAnnotations | default dict) }}
annotations:
  {{- toYaml . | nindent 2 }}
{{- end }}
{{- end }}

{{- define "punctual.pod" -}}
{{- $all := .root.Values -}}
automountServiceAccountToken: {{ $all.serviceAccount.automount }}
enableServiceLinks: false
securityContext:
  {{- toYaml $all.podSecurityContext | nindent 2 }}
{{- with $all.imagePullSecrets }}
imagePullSecrets:
  {{- toYaml . | nindent 2 }}
{{- end }}
{{- range $key := list "nodeSelector" "affinity" }}
{{- with merge (get $.values $key | default dict | deepCopy) (get $all $key | default dict) }}
{{ $key }}:
  {{- toYaml . | nindent 2 }}
{{- end }}
{{- end }}
{{- with concat ($all.tolerations | default list) (.values.tolerations | default list) }}
tolerations:
  {{- toYaml . | nindent 2 }}
{{- end }}
volumes:
  {{- /* Above a sizeLimit, Kubernetes would evict a worker with all its runs. */}}
  - name: punctual-tmp
    emptyDir: {}
  - name: punctual-shm
    emptyDir: {medium: Memory, sizeLimit: 64Mi}
  {{- with .secrets }}
  - name: punctual-secrets
    secret:
      secretName: {{ include "punctual.secretName" $.root | quote }}
      defaultMode: 0440
      items:
        {{- range . }}
        - {key: {{ . }}, path: {{ . }}}
        {{- end }}
  {{- end }}
  {{- with concat ($all.volumes | default list) (.values.volumes | default list) }}
  {{- toYaml . | nindent 2 }}
  {{- end }}
{{- end }}

{{- define "punctual.image" -}}
{{- $image := merge dict (.values.image | default dict) .root.Values.image }}
{{- if regexMatch `:[^/]*$` ($image.repository | default "") }}
{{- fail "image.repository contains a tag or digest. Move it to image.tag, such as v1 or v1@sha256:…" }}
{{- end }}
{{- $repository := required "image.repository is missing. Build and push the image, and add --set image.repository=REGISTRY/NAME" $image.repository -}}
{{ $repository }}:{{ include "punctual.text" ($image.tag | default .root.Chart.AppVersion) }}
{{- end }}

{{- define "punctual.container" -}}
{{- $all := .root.Values -}}
image: "{{ include "punctual.image" . }}"
imagePullPolicy: {{ (.values.image).pullPolicy | default $all.image.pullPolicy }}
securityContext:
  {{- toYaml $all.securityContext | nindent 2 }}
resources:
  {{- toYaml .values.resources | nindent 2 }}
{{- with concat ($all.envFrom | default list) (.values.envFrom | default list) }}
envFrom:
  {{- toYaml . | nindent 2 }}
{{- end }}
env:
  {{- include "punctual.env" . | nindent 2 }}
{{- $mounts := concat ($all.volumeMounts | default list) (.values.volumeMounts | default list) }}
{{- $own := dict "/tmp" "punctual-tmp" "/dev/shm" "punctual-shm" }}
{{- range $mounts }}
{{- $_ := unset $own .mountPath }}
{{- end }}
volumeMounts:
  {{- range $path, $name := $own }}
  - {name: {{ $name }}, mountPath: {{ $path }}}
  {{- end }}
  {{- if .secrets }}
  - {name: punctual-secrets, mountPath: /run/secrets/punctual, readOnly: true}
  {{- end }}
  {{- with $mounts }}
  {{- toYaml . | nindent 2 }}
  {{- end }}
{{- end }}

{{/* A later entry replaces an earlier one, because a server-side apply rejects a repeated name. */}}
{{- define "punctual.env" -}}
{{- range $name, $_ := pick (.root.Values.settings | default dict) "PORT" "PUNCTUAL_METRICS_PORT" }}
{{- fail (printf "settings.%s: the probes need the chart's ports. Remove it, and set service.port if needed" $name) }}
{{- end }}
{{- $entries := list }}
{{- range $name, $key := .secrets }}
{{- $entries = append $entries (dict "name" (print $name "_FILE") "value" (print "/run/secrets/punctual/" $key)) }}
{{- end }}
{{- $shared := dict "HOST" "0.0.0.0" }}
{{- range list $shared .settings .root.Values.settings }}
{{- range $name, $value := . }}
{{- $entries = append $entries (dict "name" $name "value" (include "punctual.text" $value | replace "$" "$$")) }}
{{- end }}
{{- end }}
{{- $seen := dict }}
{{- $unique := list }}
{{- range concat $entries (.root.Values.env | default list) (.values.env | default list) | reverse }}
{{- if not (hasKey $seen .name) }}
{{- $unique = prepend $unique . }}
{{- end }}
{{- $_ := set $seen .name true }}
{{- $_ := set $seen (print .name "_FILE") true }}
{{- end }}
{{- toYaml $unique }}
{{- end }}

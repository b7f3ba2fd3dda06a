{{- if .Values.podMonitor.enabled }}
{{- range $component, $port := dict "web" "http" "beat" "metrics" "worker" "metrics" }}
{{- $process := dict "root" $ "component" $component }}
---
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  {{- include "punctual.metadata" $process | nindent 2 }}
    {{- with $.Values.podMonitor.labels }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
spec:
  selector:
    matchLabels:
      {{- include "punctual.selectorLabels" $process | nindent 6 }}
  podMetricsEndpoints:
    - port: {{ $port }}
      path: /metrics
      interval: {{ $.Values.podMonitor.interval }}
      relabelings:  # the alerts in deploy/monitoring use these labels
        - {targetLabel: job, replacement: punctual-{{ $component }}}
        - {targetLabel: installation, replacement: {{ quote $.Release.Name }}}
{{- end }}
{{- end }}

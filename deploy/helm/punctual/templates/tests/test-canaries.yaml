{{- $resources := dict "requests" (dict "cpu" "10m" "memory" "32Mi") "limits" (dict "memory" "128Mi") }}
{{- $test := dict "root" . "component" "test" "values" (dict "resources" $resources) -}}
# It passes if the stores answer, the beats hold buckets, and no canary of a queue is overdue.
apiVersion: v1
kind: Pod
metadata:
  {{- include "punctual.metadata" $test | nindent 2 }}
  annotations:
    helm.sh/hook: test
spec:
  restartPolicy: Never
  activeDeadlineSeconds: 120
  {{- include "punctual.pod" $test | nindent 2 }}
  containers:
    - name: test
      command: [sh, -c, 'until python -m deploy.compose.probe "$0"; do sleep 3; done']
      args: ["http://{{ include "punctual.fullname" . }}-web:{{ .Values.service.port }}/readyz?deep=1"]
      {{- include "punctual.container" $test | nindent 6 }}

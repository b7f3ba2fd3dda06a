{{- $secrets := include "punctual.storeSecrets" . | fromYaml }}
{{- $migration := dict "root" . "component" "migration" "values" .Values.migration "secrets" $secrets -}}
apiVersion: batch/v1
kind: Job
metadata:
  {{- include "punctual.metadata" $migration | nindent 2 }}
  annotations:
    helm.sh/hook: pre-install,pre-upgrade
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  backoffLimit: 2
  template:
    metadata:
      {{- include "punctual.podMetadata" $migration | nindent 6 }}
    spec:
      restartPolicy: Never  # a failed pod keeps its log
      {{- /* The chart's own account does not exist before the first installation. */}}
      {{- if not .Values.serviceAccount.create }}
      serviceAccountName: {{ include "punctual.serviceAccountName" . }}
      {{- end }}
      {{- include "punctual.pod" $migration | nindent 6 }}
      containers:
        - name: release
          command: [alembic, upgrade, head]
          {{- include "punctual.container" $migration | nindent 10 }}

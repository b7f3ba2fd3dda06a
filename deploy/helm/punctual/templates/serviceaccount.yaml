{{- if .Values.serviceAccount.create -}}
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ include "punctual.serviceAccountName" . }}
  labels:
    {{- include "punctual.labels" (dict "root" .) | nindent 4 }}
  annotations: {{ toJson .Values.serviceAccount.annotations }}
automountServiceAccountToken: {{ .Values.serviceAccount.automount }}
{{- end }}

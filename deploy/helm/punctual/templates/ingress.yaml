{{- if .Values.ingress.enabled }}
{{- $name := include "punctual.fullname" . -}}
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  {{- include "punctual.metadata" (dict "root" .) | nindent 2 }}
  annotations: {{ toJson .Values.ingress.annotations }}
spec:
  {{- with .Values.ingress.className }}
  ingressClassName: {{ quote . }}
  {{- end }}
  {{- with .Values.ingress.tls }}
  tls:
    {{- toYaml . | nindent 4 }}
  {{- end }}
  rules:
    {{- range .Values.ingress.hosts }}
    - host: {{ quote .host }}
      http:
        paths:
          - path: /metrics
            pathType: Exact
            backend:
              service: {name: {{ $name }}-closed, port: {name: http}}
          {{- range .paths | default (list dict) }}
          - path: {{ .path | default "/" | quote }}
            pathType: {{ .pathType | default "Prefix" }}
            backend:
              service: {name: {{ $name }}-web, port: {name: http}}
          {{- end }}
    {{- end }}
---
# /metrics names queues and targets, and an Ingress has no standard way to reject a path. So that path leads to a port
# on which nothing listens. Traefik would ignore the rule if the Service had no pods.
apiVersion: v1
kind: Service
metadata:
  {{- include "punctual.metadata" (dict "root" . "component" "closed") | nindent 2 }}
spec:
  selector:
    {{- include "punctual.selectorLabels" (dict "root" . "component" "web") | nindent 4 }}
  ports:
    - {name: http, port: 80, targetPort: 9}
{{- end }}

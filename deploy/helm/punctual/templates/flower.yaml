{{- if .Values.flower.enabled }}
{{- $login := dict "secretKeyRef" (dict "name" (include "punctual.secretName" .) "key" "FLOWER_BASIC_AUTH") }}
{{- $values := deepCopy .Values.flower }}
{{- $_ := set $values "env" (prepend ($values.env | default list) (dict "name" "FLOWER_BASIC_AUTH" "valueFrom" $login)) }}
{{- /* Flower uses neither PostgreSQL nor Redis. */}}
{{- $settings := dict "PUNCTUAL_DATABASE_URL" "postgresql://localhost/unused" "PUNCTUAL_REDIS_URL" "redis://localhost" }}
{{- $flower := dict "root" . "component" "flower" "values" $values "settings" $settings "secrets" (dict "BROKER_URL" "BROKER_URL") }}
{{- include "punctual.deployment" $flower }}
      containers:
        - name: flower
          command:
            - celery
            - -A
            - workers.main:celery_app
            - flower
            - --address=0.0.0.0
            - --port=5555
            - --conf=workers/flower_config.py
            - --read-only=true
          {{- include "punctual.container" $flower | nindent 10 }}
          ports:
            - {name: http, containerPort: 5555}
          startupProbe:
            httpGet: {path: /healthcheck, port: http}
            periodSeconds: 2
            timeoutSeconds: 5
            failureThreshold: 60
          livenessProbe:
            httpGet: {path: /healthcheck, port: http}
            periodSeconds: 30
            timeoutSeconds: 5
          readinessProbe:
            httpGet: {path: /healthcheck, port: http}
            periodSeconds: 10
            timeoutSeconds: 5
---
apiVersion: v1
kind: Service
metadata:
  {{- include "punctual.metadata" $flower | nindent 2 }}
spec:
  selector:
    {{- include "punctual.selectorLabels" $flower | nindent 4 }}
  ports:
    - {name: http, port: 5555, targetPort: http}
{{- end }}

{{- $secrets := include "punctual.storeSecrets" . | fromYaml }}
{{- $settings := dict "PUNCTUAL_METRICS_PORT" 9540 "PUNCTUAL_WAIT_FOR_DATABASE" "on" }}
{{- $beat := dict "root" . "component" "beat" "values" .Values.beat "settings" $settings "secrets" $secrets }}
{{- include "punctual.deployment" $beat }}
      terminationGracePeriodSeconds: 20
      containers:
        - name: beat
          command: [celery, -A, "beat.main:celery_app", beat]
          {{- include "punctual.container" $beat | nindent 10 }}
          ports:
            - {name: metrics, containerPort: 9540}
          startupProbe:
            httpGet: {path: /healthz, port: metrics}
            periodSeconds: 2
            timeoutSeconds: 5
            failureThreshold: 60
          livenessProbe:
            httpGet: {path: /healthz, port: metrics}
            periodSeconds: 10
            timeoutSeconds: 10
            failureThreshold: 6
          readinessProbe:
            httpGet: {path: /readyz, port: metrics}
            periodSeconds: 10
            timeoutSeconds: 10
{{- include "punctual.disruptionBudget" $beat }}

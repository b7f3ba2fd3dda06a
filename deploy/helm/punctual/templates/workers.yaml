{{- $secrets := include "punctual.storeSecrets" . | fromYaml }}
{{- $settings := dict "PUNCTUAL_METRICS_PORT" 9540 "PUNCTUAL_WAIT_FOR_DATABASE" "on" "PUNCTUAL_SHUTDOWN_GRACE" 75 }}
{{- /* Without a CPU limit, a worker would size itself for the whole node. Each process needs database connections. */}}
{{- $_ := set $settings "PUNCTUAL_ASYNC_PROCESSES" 2 }}
{{- $grace := (.Values.settings).PUNCTUAL_SHUTDOWN_GRACE | default $settings.PUNCTUAL_SHUTDOWN_GRACE | ceil | int }}
{{- $names := list }}
{{- $served := list }}
{{- range $given := .Values.workers }}
{{- $group := mergeOverwrite (deepCopy $.Values.workerDefaults) $given }}
{{- range $key := list "env" "envFrom" "volumes" "volumeMounts" "tolerations" }}
{{- $_ := set $group $key (concat (get $.Values.workerDefaults $key | default list) (get $given $key | default list)) }}
{{- end }}
{{- $name := $group.name | default "default" }}
{{- if has $name $names }}
{{- fail (printf "workers: two groups are named %q. Give each group its own name" $name) }}
{{- end }}
{{- if and $group.autoscaling.enabled $group.keda.enabled }}
{{- fail (printf "workers: the group %q has both autoscaling and keda, which would compete. Enable only one" $name) }}
{{- end }}
{{- $queues := $group.queues | default (list $name) }}
{{- if has "default" $queues }}
{{- /* This queue carries the calls and reports of Celery apps. */}}
{{- $queues = append $queues "punctual" | uniq }}
{{- end }}
{{- $_ := set $group "queues" $queues }}
{{- $names = append $names $name }}
{{- $served = concat $served $queues }}
{{- $worker := dict "root" $ "component" "worker" "group" $name "values" $group "settings" $settings "secrets" $secrets }}
---
{{ include "punctual.deployment" $worker }}
      shareProcessNamespace: true  # the pod's first process, not Celery, reaps processes that a run leaves behind
      terminationGracePeriodSeconds: {{ ternary 90000 (add $grace 25) $group.drain }}
      containers:
        - name: worker
          command: [celery, -A, "workers.main:celery_app", worker]
          args:
            - {{ join "," $queues | print "--queues=" | quote }}
          {{- if $group.drain }}
            - --pidfile=/tmp/worker.pid
          lifecycle:
            preStop:
              exec:
                command:
                  - sh
                  - -c
                  - pid=$(cat /tmp/worker.pid) && kill -USR2 $pid && while kill -0 $pid; do sleep 1; done
          {{- end }}
          {{- include "punctual.container" $worker | nindent 10 }}
          ports:
            - {name: metrics, containerPort: 9540}
          # A hung worker cannot finish its runs, so a failed probe does not wait for the pod's grace period.
          startupProbe:
            httpGet: {path: /healthz, port: metrics}
            periodSeconds: 2
            timeoutSeconds: 5
            failureThreshold: 60
            terminationGracePeriodSeconds: 30
          livenessProbe:
            httpGet: {path: /healthz, port: metrics}
            periodSeconds: 10
            timeoutSeconds: 10
            failureThreshold: 6
            terminationGracePeriodSeconds: 30
          readinessProbe:
            httpGet: {path: /readyz, port: metrics}
            periodSeconds: 10
            timeoutSeconds: 10
{{- include "punctual.disruptionBudget" $worker }}
{{- include "punctual.autoscaler" $worker }}
{{- include "punctual.scaledObject" $worker }}
{{- end }}
{{- if not (has "default" $served) }}
{{- fail "workers: no group reads the queue \"default\". Your list replaces the chart's, so add `- name: default` to it" }}
{{- end }}

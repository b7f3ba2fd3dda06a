# Workers of the queue `default`. For another queue, use the component `queue`.
apiVersion: v1
kind: ServiceAccount
metadata:
  name: punctual-worker
automountServiceAccountToken: false
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: punctual-worker
  labels: {app.kubernetes.io/name: punctual, app.kubernetes.io/component: worker}
spec:
  # no replicas: the ScaledObject sets them
  selector:
    matchLabels: {app.kubernetes.io/name: punctual, app.kubernetes.io/component: worker}
  strategy:
    rollingUpdate: {maxSurge: 25%, maxUnavailable: 0}  # a new worker is ready before an old one stops
  template:
    metadata:
      labels: {app.kubernetes.io/name: punctual, app.kubernetes.io/component: worker}
    spec:
      serviceAccountName: punctual-worker
      automountServiceAccountToken: false
      enableServiceLinks: false  # they would set variables such as PUNCTUAL_WEB_PORT, which look like settings
      shareProcessNamespace: true  # the pod's first process, not Celery, reaps processes that a run leaves behind
      # Less than the 120 s of a spot notice. Runs get PUNCTUAL_SHUTDOWN_GRACE to finish, and the worker needs the
      # remaining time to requeue unfinished runs.
      terminationGracePeriodSeconds: 100
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        seccompProfile: {type: RuntimeDefault}
      topologySpreadConstraints:
        - &zones
          topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {app.kubernetes.io/name: punctual, app.kubernetes.io/component: worker}
          matchLabelKeys: [pod-template-hash]
        - <<: *zones
          topologyKey: kubernetes.io/hostname
      containers:
        - name: worker
          image: punctual
          command: [celery, -A, "workers.main:celery_app", worker]
          envFrom:
            - configMapRef: {name: punctual-settings}
            - configMapRef: {name: punctual-notify}
            - secretRef: {name: punctual-channels, optional: true}
            - secretRef: {name: punctual-task-secrets, optional: true}
          env:
            - {name: HOST, value: 0.0.0.0}  # for Prometheus
            - {name: PUNCTUAL_METRICS_PORT, value: "9540"}
            - {name: PUNCTUAL_ASYNC_PROCESSES, value: "2"}  # one per requested CPU; each needs database connections
            - {name: PUNCTUAL_SHUTDOWN_GRACE, value: "75"}
            - {name: DATABASE_URL_FILE, value: /run/secrets/punctual/DATABASE_URL}
            - {name: REDIS_URL_FILE, value: /run/secrets/punctual/REDIS_URL}
            - {name: BROKER_URL_FILE, value: /run/secrets/punctual/BROKER_URL}
            - {name: PUNCTUAL_NOTIFY_WEBHOOK_FILE, value: /run/secrets/punctual/PUNCTUAL_NOTIFY_WEBHOOK}
            - {name: PUNCTUAL_NOTIFY_SECRET_FILE, value: /run/secrets/punctual/PUNCTUAL_NOTIFY_SECRET}
            - {name: PUNCTUAL_SMTP_URL_FILE, value: /run/secrets/punctual/PUNCTUAL_SMTP_URL}
            - {name: PUNCTUAL_WEBHOOK_SECRET_FILE, value: /run/secrets/punctual/PUNCTUAL_WEBHOOK_SECRET}
            - {name: PUNCTUAL_WAIT_FOR_DATABASE, value: "on"}  # the release job runs at the same time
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
          resources:
            requests: {cpu: "2", memory: 1Gi, ephemeral-storage: 1Gi}
            # by default, exceeding it ends all runs of the pod: see singleProcessOOMKill in kubernetes.md
            limits: {memory: 2Gi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: tmp, mountPath: /tmp}
            - {name: shm, mountPath: /dev/shm}
            - {name: secrets, mountPath: /run/secrets/punctual, readOnly: true}
            - {name: postgresql-ca, mountPath: /run/secrets/postgresql, readOnly: true}
      volumes:
        - name: tmp
          emptyDir: {}  # above a sizeLimit, Kubernetes would evict the pod with all its runs
        - name: shm
          emptyDir: {medium: Memory, sizeLimit: 64Mi}
        - name: secrets
          secret: {secretName: punctual-worker, defaultMode: 0440}
        - name: postgresql-ca
          secret:
            secretName: punctual-postgresql-ca
            items: [{key: ca.crt, path: ca.crt}]
---
apiVersion: keda.sh/v1alpha1
kind: ScaledObject
metadata:
  name: punctual-worker
spec:
  scaleTargetRef: {name: punctual-worker}
  minReplicaCount: 2
  maxReplicaCount: 6
  pollingInterval: 10
  fallback: {failureThreshold: 6, replicas: 4}
  advanced:
    horizontalPodAutoscalerConfig:
      behavior:
        scaleUp:
          policies: [{type: Percent, value: 100, periodSeconds: 15}]
        scaleDown:
          stabilizationWindowSeconds: 600
          policies: [{type: Percent, value: 25, periodSeconds: 60}]
  triggers:
    - type: rabbitmq
      metricType: AverageValue
      authenticationRef: {name: punctual-worker-scaler}
      metadata:
        protocol: amqp
        queueName: default
        mode: QueueLength
        value: "16"  # as many as an idle worker fetches
    - type: rabbitmq
      metricType: AverageValue
      authenticationRef: {name: punctual-worker-scaler}
      metadata:
        protocol: amqp
        queueName: default.async
        mode: QueueLength
        value: "40"  # messages of up to 50 runs; a worker executes 2,000 at once
    # The demand of the next 15 minutes, so that workers are ready before a peak.
    - type: prometheus
      metricType: AverageValue
      metadata:
        serverAddress: http://prometheus-operated.monitoring.svc:9090
        query: max(punctual_forecast_processes{namespace="punctual",queue="default"})
        threshold: "48"  # the small processes that fit into the memory limit of a worker
        ignoreNullValues: "true"
    # A worker that is behind drops the messages of its backlog, and pulls the runs from PostgreSQL.
    - type: prometheus
      metricType: AverageValue
      metadata:
        serverAddress: http://prometheus-operated.monitoring.svc:9090
        query: max(punctual_queue_backlog{namespace="punctual",queue="default"} - punctual_queue_async_backlog)
        threshold: "48"
        ignoreNullValues: "true"
    - type: prometheus
      metricType: AverageValue
      metadata:
        serverAddress: http://prometheus-operated.monitoring.svc:9090
        query: max(punctual_queue_async_backlog{namespace="punctual",queue="default"})
        threshold: "2000"  # as many as a worker executes at once
        ignoreNullValues: "true"
---
apiVersion: keda.sh/v1alpha1
kind: TriggerAuthentication
metadata:
  name: punctual-worker-scaler
spec:
  secretTargetRef:
    - {parameter: host, name: punctual-scaler, key: host}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: punctual-worker
spec:
  # A spot machine is taken away after 120 s in any case, so the budget must not delay the stop of its pods.
  maxUnavailable: 50%
  selector:
    matchLabels: {app.kubernetes.io/name: punctual, app.kubernetes.io/component: worker}

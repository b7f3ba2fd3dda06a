apiVersion: v1
kind: ServiceAccount
metadata:
  name: punctual-beat
automountServiceAccountToken: false
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: punctual-beat
  labels: {app.kubernetes.io/name: punctual, app.kubernetes.io/component: beat}
spec:
  # the beats share the buckets; with three, tasks are still fired after two failures
  replicas: 3
  selector:
    matchLabels: {app.kubernetes.io/name: punctual, app.kubernetes.io/component: beat}
  strategy:
    rollingUpdate: {maxSurge: 1, maxUnavailable: 0}
  template:
    metadata:
      labels: {app.kubernetes.io/name: punctual, app.kubernetes.io/component: beat}
    spec:
      serviceAccountName: punctual-beat
      automountServiceAccountToken: false
      enableServiceLinks: false  # they would set variables such as PUNCTUAL_WEB_PORT, which look like settings
      terminationGracePeriodSeconds: 20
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
            matchLabels: {app.kubernetes.io/name: punctual, app.kubernetes.io/component: beat}
          matchLabelKeys: [pod-template-hash]
        - <<: *zones
          topologyKey: kubernetes.io/hostname
      containers:
        - name: beat
          image: punctual
          command: [celery, -A, "beat.main:celery_app", beat]
          envFrom:
            - configMapRef: {name: punctual-settings}
            - configMapRef: {name: punctual-notify}
            - secretRef: {name: punctual-channels, optional: true}
          env:
            - {name: HOST, value: 0.0.0.0}  # for Prometheus
            - {name: PUNCTUAL_METRICS_PORT, value: "9540"}
            - {name: PUNCTUAL_HEALTH_PATH, value: /tmp/beat.json}
            - {name: DATABASE_URL_FILE, value: /run/secrets/punctual/DATABASE_URL}
            - {name: REDIS_URL_FILE, value: /run/secrets/punctual/REDIS_URL}
            - {name: BROKER_URL_FILE, value: /run/secrets/punctual/BROKER_URL}
            - {name: PUNCTUAL_NOTIFY_WEBHOOK_FILE, value: /run/secrets/punctual/PUNCTUAL_NOTIFY_WEBHOOK}
            - {name: PUNCTUAL_NOTIFY_SECRET_FILE, value: /run/secrets/punctual/PUNCTUAL_NOTIFY_SECRET}
            - {name: PUNCTUAL_SMTP_URL_FILE, value: /run/secrets/punctual/PUNCTUAL_SMTP_URL}
            - {name: PUNCTUAL_WAIT_FOR_DATABASE, value: "on"}  # the release job runs at the same time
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
          resources:
            requests: {cpu: 250m, memory: 256Mi}
            limits: {memory: 512Mi}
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
          emptyDir: {sizeLimit: 64Mi}
        - name: shm
          emptyDir: {medium: Memory, sizeLimit: 64Mi}
        - name: secrets
          secret: {secretName: punctual-beat, defaultMode: 0440}
        - name: postgresql-ca
          secret:
            secretName: punctual-postgresql-ca
            items: [{key: ca.crt, path: ca.crt}]
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: punctual-beat
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app.kubernetes.io/name: punctual, app.kubernetes.io/component: beat}

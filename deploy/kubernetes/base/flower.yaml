apiVersion: v1
kind: ServiceAccount
metadata:
  name: punctual-flower
automountServiceAccountToken: false
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: punctual-flower
  labels: {app.kubernetes.io/name: punctual, app.kubernetes.io/component: flower}
spec:
  replicas: 1
  selector:
    matchLabels: {app.kubernetes.io/name: punctual, app.kubernetes.io/component: flower}
  template:
    metadata:
      labels: {app.kubernetes.io/name: punctual, app.kubernetes.io/component: flower}
    spec:
      serviceAccountName: punctual-flower
      automountServiceAccountToken: false
      enableServiceLinks: false  # they would set variables such as PUNCTUAL_WEB_PORT, which look like settings
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        seccompProfile: {type: RuntimeDefault}
      containers:
        - name: flower
          image: punctual
          command:
            - celery
            - -A
            - workers.main:celery_app
            - flower
            - --address=0.0.0.0
            - --port=5555
            - --conf=workers/flower_config.py
            - --read-only=true
          envFrom:
            - configMapRef: {name: punctual-settings}
          env:
            # Flower uses neither PostgreSQL nor Redis
            - {name: DATABASE_URL, value: "postgresql+psycopg://punctual-postgresql-rw:5432/punctual"}
            - {name: REDIS_URL, value: "redis://punctual-redis:6379/0"}
            - {name: BROKER_URL_FILE, value: /run/secrets/punctual/BROKER_URL}
            - name: FLOWER_BASIC_AUTH  # Flower cannot read it from a file
              valueFrom:
                secretKeyRef: {name: punctual-flower, key: FLOWER_BASIC_AUTH}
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
          resources:
            requests: {cpu: 100m, memory: 256Mi}
            limits: {memory: 512Mi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: tmp, mountPath: /tmp}
            - {name: shm, mountPath: /dev/shm}
            - {name: secrets, mountPath: /run/secrets/punctual, readOnly: true}
      volumes:
        - name: tmp
          emptyDir: {sizeLimit: 64Mi}
        - name: shm
          emptyDir: {medium: Memory, sizeLimit: 64Mi}
        - name: secrets
          secret:
            secretName: punctual-flower
            defaultMode: 0440
            items: [{key: BROKER_URL, path: BROKER_URL}]
---
apiVersion: v1
kind: Service
metadata:
  name: punctual-flower
  labels: {app.kubernetes.io/name: punctual, app.kubernetes.io/component: flower}
spec:
  selector: {app.kubernetes.io/name: punctual, app.kubernetes.io/component: flower}
  ports:
    - {name: http, port: 5555, targetPort: http}

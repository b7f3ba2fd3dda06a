apiVersion: v1
kind: ServiceAccount
metadata:
  name: punctual-web
automountServiceAccountToken: false
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: punctual-web
  labels: {app.kubernetes.io/name: punctual, app.kubernetes.io/component: web}
spec:
  # no replicas: the HorizontalPodAutoscaler sets them
  selector:
    matchLabels: {app.kubernetes.io/name: punctual, app.kubernetes.io/component: web}
  strategy:
    rollingUpdate: {maxSurge: 1, maxUnavailable: 0}
  template:
    metadata:
      labels: {app.kubernetes.io/name: punctual, app.kubernetes.io/component: web}
    spec:
      serviceAccountName: punctual-web
      automountServiceAccountToken: false
      enableServiceLinks: false  # they would set variables such as PUNCTUAL_WEB_PORT, which look like settings
      terminationGracePeriodSeconds: 30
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
            matchLabels: {app.kubernetes.io/name: punctual, app.kubernetes.io/component: web}
          matchLabelKeys: [pod-template-hash]
        - <<: *zones
          topologyKey: kubernetes.io/hostname
      containers:
        - name: web
          image: punctual
          command: [gunicorn, --config, "python:web.gunicorn_config", "web.main:app"]
          envFrom:
            - configMapRef: {name: punctual-settings}
          env:
            - {name: HOST, value: 0.0.0.0}
            - {name: PORT, value: "8000"}
            - {name: PUNCTUAL_TRUSTED_PROXIES, value: "1"}  # the ingress controller
            - {name: DATABASE_URL_FILE, value: /run/secrets/punctual/DATABASE_URL}
            - {name: REDIS_URL_FILE, value: /run/secrets/punctual/REDIS_URL}
            - {name: BROKER_URL_FILE, value: /run/secrets/punctual/BROKER_URL}
            # Optional, so that an older Secret and a patch of SECRET_KEY_FILE keep their effect.
            - name: PUNCTUAL_SESSION_KEY
              valueFrom:
                secretKeyRef: {name: punctual-web, key: PUNCTUAL_SESSION_KEY, optional: true}
            - {name: SECRET_KEY_FILE, value: /run/secrets/punctual/SECRET_KEY}
            - {name: SECRET_KEY_FALLBACK_FILE, value: /run/secrets/punctual/SECRET_KEY_FALLBACK}
            - {name: PUNCTUAL_ADMIN_KEY_FILE, value: /run/secrets/punctual/PUNCTUAL_ADMIN_KEY}
            - {name: PUNCTUAL_ADMIN_KEY_FALLBACK_FILE, value: /run/secrets/punctual/PUNCTUAL_ADMIN_KEY_FALLBACK}
          ports:
            - {name: http, containerPort: 8000}
          startupProbe:
            httpGet: {path: /healthz, port: http}
            periodSeconds: 2
            timeoutSeconds: 2
            failureThreshold: 60
          livenessProbe:
            httpGet: {path: /healthz, port: http}
            periodSeconds: 10
            timeoutSeconds: 5
          readinessProbe:
            httpGet: {path: "/readyz?process=1", port: http}
            periodSeconds: 5
            timeoutSeconds: 5
            failureThreshold: 4  # a database failover takes seconds and must not remove every web pod
          lifecycle:
            preStop:
              sleep: {seconds: 5}  # until all proxies have stopped sending requests here
          resources:
            requests: {cpu: 250m, memory: 384Mi}
            limits: {memory: 768Mi}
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
          secret: {secretName: punctual-web, defaultMode: 0440}
        - name: postgresql-ca
          secret:
            secretName: punctual-postgresql-ca
            items: [{key: ca.crt, path: ca.crt}]  # but not its key
---
apiVersion: v1
kind: Service
metadata:
  name: punctual-web
  labels: {app.kubernetes.io/name: punctual, app.kubernetes.io/component: web}
spec:
  selector: {app.kubernetes.io/name: punctual, app.kubernetes.io/component: web}
  ports:
    - {name: http, port: 80, targetPort: http}
---
apiVersion: autoscaling/v2
kind: HorizontalPodAutoscaler
metadata:
  name: punctual-web
spec:
  scaleTargetRef: {apiVersion: apps/v1, kind: Deployment, name: punctual-web}
  minReplicas: 2
  maxReplicas: 4
  metrics:
    - type: Resource
      resource:
        name: cpu
        target: {type: Utilization, averageUtilization: 70}
  behavior:
    scaleDown: {stabilizationWindowSeconds: 300}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: punctual-web
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app.kubernetes.io/name: punctual, app.kubernetes.io/component: web}

# PostgreSQL, Redis and RabbitMQ for a trial of the chart: see docs/guides/operating/kubernetes.md.
# Their data is lost with their pods. All three read the key PASSWORD of the Secret `punctual`.
---
apiVersion: v1
kind: Pod
metadata:
  name: trial-postgresql
  labels: {punctual/trial: postgresql}
spec:
  enableServiceLinks: false
  securityContext: {runAsNonRoot: true, runAsUser: 999, seccompProfile: {type: RuntimeDefault}}
  containers:
    - name: postgresql
      image: postgres:17
      args: [postgres, -c, max_connections=200]
      env:
        - {name: POSTGRES_USER, value: punctual}
        - {name: PGDATA, value: /tmp/data}
        - {name: POSTGRES_PASSWORD, valueFrom: {secretKeyRef: {name: punctual, key: PASSWORD}}}
      readinessProbe: {tcpSocket: {port: 5432}, periodSeconds: 5}
      resources: {requests: {cpu: 100m, memory: 256Mi}}
      securityContext: {allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}
---
apiVersion: v1
kind: Service
metadata:
  name: trial-postgresql
spec:
  selector: {punctual/trial: postgresql}
  ports: [{port: 5432}]
---
apiVersion: v1
kind: Pod
metadata:
  name: trial-redis
  labels: {punctual/trial: redis}
spec:
  enableServiceLinks: false
  securityContext: {runAsNonRoot: true, runAsUser: 999, seccompProfile: {type: RuntimeDefault}}
  containers:
    - name: redis
      image: redis:7-alpine
      args: [redis-server, --requirepass, $(PASSWORD), --save, "", --dir, /tmp]
      env:
        - {name: PASSWORD, valueFrom: {secretKeyRef: {name: punctual, key: PASSWORD}}}
      readinessProbe: {tcpSocket: {port: 6379}, periodSeconds: 5}
      resources: {requests: {cpu: 100m, memory: 256Mi}}
      securityContext: {allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}
---
apiVersion: v1
kind: Service
metadata:
  name: trial-redis
spec:
  selector: {punctual/trial: redis}
  ports: [{port: 6379}]
---
apiVersion: v1
kind: Pod
metadata:
  name: trial-rabbitmq
  labels: {punctual/trial: rabbitmq}
spec:
  enableServiceLinks: false
  securityContext: {runAsNonRoot: true, runAsUser: 999, seccompProfile: {type: RuntimeDefault}}
  containers:
    - name: rabbitmq
      image: rabbitmq:4.3-management
      env:
        - {name: RABBITMQ_DEFAULT_USER, value: punctual}
        - {name: RABBITMQ_DEFAULT_PASS, valueFrom: {secretKeyRef: {name: punctual, key: PASSWORD}}}
      readinessProbe: {tcpSocket: {port: 5672}, periodSeconds: 5}
      resources: {requests: {cpu: 100m, memory: 256Mi}}
      securityContext: {allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}
---
apiVersion: v1
kind: Service
metadata:
  name: trial-rabbitmq
spec:
  selector: {punctual/trial: rabbitmq}
  ports: [{port: 5672}]

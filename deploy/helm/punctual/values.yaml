# See docs/guides/operating/kubernetes.md. Only image.repository and existingSecret are required.

image:
  repository: ""
  # The default is the chart's appVersion. Quote a tag of digits, or Helm reads 1.0 as 1.
  tag: ""
  pullPolicy: IfNotPresent
imagePullSecrets: []

# A Secret with the keys DATABASE_URL, REDIS_URL, BROKER_URL, SECRET_KEY and PUNCTUAL_ADMIN_KEY.
# Only web gets SECRET_KEY, as its setting PUNCTUAL_SESSION_KEY.
existingSecret: ""

nameOverride: ""
fullnameOverride: ""

# Settings for all processes: see docs/settings.md. Pass secret ones with `envFrom`.
settings:
  LOG_FORMAT: json

# For all pods. Each process and each worker group accepts these keys too. Its lists are added, and its maps are merged.
env: []
envFrom: []
volumes: []
volumeMounts: []
podAnnotations: {}
podLabels: {}
nodeSelector: {}
tolerations: []
affinity: {}

# The `restricted` profile, with the user of the image.
podSecurityContext:
  runAsNonRoot: true
  runAsUser: 10001
  runAsGroup: 10001
  fsGroup: 10001
  seccompProfile: {type: RuntimeDefault}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}

serviceAccount:
  create: true
  automount: false
  annotations: {}
  name: ""

web:
  replicaCount: 2
  resources:
    requests: {cpu: 100m, memory: 384Mi}
    limits: {memory: 768Mi}
  podDisruptionBudget: {enabled: true, maxUnavailable: 1}
  # It needs metrics-server. Add targetMemoryUtilizationPercentage to scale by memory too.
  autoscaling:
    enabled: false
    minReplicas: 2
    maxReplicas: 4
    targetCPUUtilizationPercentage: 70

beat:
  replicaCount: 2
  resources:
    requests: {cpu: 100m, memory: 256Mi}
    limits: {memory: 512Mi}
  podDisruptionBudget: {enabled: true, maxUnavailable: 1}

# One Deployment for each group. A group can override each key of `workerDefaults`, and `image`.
# Without `queues`, a group reads the queue of its name. One group must read `default`.
workers:
  - name: default
    queues: [default]

workerDefaults:
  replicaCount: 2
  # If true, a pod ends after its last run, for up to 25 hours. Otherwise its runs get 75 s, and are then requeued.
  drain: false
  resources:
    requests: {cpu: 250m, memory: 1Gi, ephemeral-storage: 1Gi}
    limits: {memory: 2Gi}
  podDisruptionBudget: {enabled: true, maxUnavailable: 50%}
  # By CPU and memory, in percent of the requests. It needs metrics-server.
  autoscaling:
    enabled: false
    minReplicas: 2
    maxReplicas: 6
    targetCPUUtilizationPercentage: 70
    targetMemoryUtilizationPercentage: 80
  # By waiting messages in RabbitMQ. With the address of a Prometheus, also by the backlog and the forecast.
  keda:
    enabled: false
    minReplicas: 2
    maxReplicas: 6
    prometheusAddress: ""

# A hook that runs before each installation and upgrade. It uses the namespace's default service account, unless you
# name an existing one with serviceAccount.create=false.
migration:
  resources:
    requests: {cpu: 100m, memory: 128Mi}
    limits: {memory: 512Mi}

service:
  type: ClusterIP
  port: 80

ingress:
  enabled: false
  className: ""
  annotations: {}
  hosts:
    - host: punctual.example.com
      paths:
        - {path: /, pathType: Prefix}
  tls: []

# It needs the key FLOWER_BASIC_AUTH in the Secret, as `user:password`.
flower:
  enabled: false
  resources:
    requests: {cpu: 100m, memory: 256Mi}
    limits: {memory: 512Mi}

# For the Prometheus Operator.
podMonitor:
  enabled: false
  interval: 15s
  labels: {}

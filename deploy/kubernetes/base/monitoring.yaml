# Each pod is scraped under its job name in deploy/monitoring, because the alerts use these names.
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: punctual-web
spec:
  selector:
    matchLabels: {app.kubernetes.io/name: punctual, app.kubernetes.io/component: web}
  podMetricsEndpoints:
    - port: http
      path: /metrics
      interval: 15s
      relabelings:
        - {targetLabel: job, replacement: punctual-web}
---
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: punctual-beat
spec:
  selector:
    matchLabels: {app.kubernetes.io/name: punctual, app.kubernetes.io/component: beat}
  podMetricsEndpoints:
    - port: metrics
      path: /metrics
      interval: 15s
      relabelings:
        - {targetLabel: job, replacement: punctual-beat}
---
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: punctual-worker
spec:
  selector:
    matchLabels: {app.kubernetes.io/name: punctual}
    matchExpressions: [{key: app.kubernetes.io/component, operator: In, values: [worker, queue-worker]}]
  podMetricsEndpoints:
    - port: metrics
      path: /metrics
      interval: 15s
      relabelings:
        - {targetLabel: job, replacement: punctual-worker}

# kustomization.yaml gives each of these objects the specification of its original.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: punctual-worker-reports
  namespace: punctual
  labels: {app.kubernetes.io/name: punctual, app.kubernetes.io/component: queue-worker}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: punctual-worker-reports
  namespace: punctual

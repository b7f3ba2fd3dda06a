# kustomization.yaml gives each of these objects the specification of its original.
apiVersion: postgresql.cnpg.io/v1
kind: Cluster
metadata:
  name: punctual-postgresql-shard1
  namespace: punctual
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: punctual-beat-shard1
  namespace: punctual
  labels: {app.kubernetes.io/name: punctual, app.kubernetes.io/component: beat-shard1}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: punctual-beat-shard1
  namespace: punctual
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: punctual-worker-shard1
  namespace: punctual
  labels: {app.kubernetes.io/name: punctual, app.kubernetes.io/component: worker-shard1}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: punctual-worker-shard1
  namespace: punctual
---
apiVersion: keda.sh/v1alpha1
kind: ScaledObject
metadata:
  name: punctual-worker-shard1
  namespace: punctual
---
# It is never scheduled. Start it with: kubectl -n punctual create job punctual-split --from=cronjob/punctual-split
apiVersion: batch/v1
kind: CronJob
metadata:
  name: punctual-split
  namespace: punctual
spec:
  schedule: "@yearly"
  suspend: true

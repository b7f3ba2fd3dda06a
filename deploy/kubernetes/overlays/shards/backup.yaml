# Shard 1 uses the store of shard 0, in a folder with the name of its cluster.
apiVersion: postgresql.cnpg.io/v1
kind: ScheduledBackup
metadata:
  name: punctual-nightly-shard1
  namespace: punctual
spec:
  schedule: "0 17 3 * * *"
  immediate: true
  backupOwnerReference: self
  cluster: {name: punctual-postgresql-shard1}
  method: plugin
  pluginConfiguration: {name: barman-cloud.cloudnative-pg.io}

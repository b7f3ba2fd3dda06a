# Three servers by CloudNativePG. Each commit waits for a standby, so that none is lost with the primary.
apiVersion: postgresql.cnpg.io/v1
kind: Cluster
metadata:
  name: punctual-postgresql
spec:
  instances: 3
  imageName: ghcr.io/cloudnative-pg/postgresql:17-standard-trixie
  enableSuperuserAccess: true  # for the job that applies deploy/permissions/postgresql.sql
  bootstrap:
    initdb:
      database: punctual
      owner: punctual_owner
      secret: {name: punctual-postgresql-owner}
  postgresql:
    parameters:
      max_connections: "320"
      shared_buffers: 512MB
    synchronous:
      method: any
      number: 1
      dataDurability: required
  # Users and their connection limits. deploy/permissions/postgresql.sql grants their rights and does not change
  # existing roles. docs/guides/operating/scaling.md lists the connections of each process.
  managed:
    roles:
      - name: punctual_web
        ensure: present
        login: true
        inherit: false
        connectionLimit: 150
        passwordSecret: {name: punctual-postgresql-web}
      - name: punctual_beat
        ensure: present
        login: true
        inherit: false
        connectionLimit: 60
        passwordSecret: {name: punctual-postgresql-beat}
      - name: punctual_worker
        ensure: present
        login: true
        inherit: false
        connectionLimit: 90
        passwordSecret: {name: punctual-postgresql-worker}
  storage: {size: 20Gi}
  walStorage: {size: 10Gi}
  resources:
    requests: {cpu: "1", memory: 2Gi}
    limits: {memory: 2Gi}
  affinity:
    enablePodAntiAffinity: true
    podAntiAffinityType: preferred
    topologyKey: topology.kubernetes.io/zone

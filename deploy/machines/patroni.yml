# PostgreSQL with automatic failover, for Patroni 4 or newer. The timeouts are Patroni's defaults.
scope: punctual
name: "${NAME}"

restapi:
  listen: "${ADDRESS}:8008"
  connect_address: "${ADDRESS}:8008"
  authentication: {username: patroni, password: "${POSTGRES_PASSWORD}"}

etcd3:
  hosts: ["127.0.0.1:2379"]
  use_proxies: true  # do not look for the other members

# This part is read only at the first start. Change it later with `patronictl edit-config`.
bootstrap:
  initdb: [{encoding: UTF8}, data-checksums]
  dcs:
    # A commit waits for either standby. With one named standby, its loss would stall all commits for half a minute.
    synchronous_mode: quorum
    synchronous_node_count: 1
    # never confirm a commit that only one machine has
    synchronous_mode_strict: true
    postgresql:
      use_pg_rewind: true
      parameters:
        # the roles of deploy/permissions/postgresql.sql may open 193, and more while a password is being replaced
        max_connections: 300
        wal_keep_size: 1GB
        # after a partition, an abandoned connection attempt delays the restart of the old primary this long
        authentication_timeout: 10s

postgresql:
  listen: "${ADDRESS}:5432"
  connect_address: "${ADDRESS}:5432"
  bin_dir: "${POSTGRES_PROGRAMS}"
  data_dir: /var/lib/postgresql/punctual
  pgpass: /var/lib/postgresql/punctual.pgpass
  basebackup: {checkpoint: fast}
  authentication:
    superuser: {username: postgres, password: "${POSTGRES_PASSWORD}"}
    replication: {username: replicator, password: "${POSTGRES_REPLICATION_PASSWORD}"}
  pg_hba:
    - local all postgres peer
    - host all all ${NETWORK} scram-sha-256
    - host replication replicator ${NETWORK} scram-sha-256

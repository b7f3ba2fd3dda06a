# Gives all processes the addresses of both shards, and then copies the objects of shard 0. This is a separate
# component, because kustomize applies the patches of one file before its replacements.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
resources: [objects.yaml]
patches:
  - target: {kind: Deployment, name: punctual-(web|beat|worker)}
    patch: &shard-urls |
      - op: add
        path: /spec/template/spec/containers/0/env/-
        value: {name: PUNCTUAL_SHARD_URLS_FILE, value: /run/secrets/punctual/PUNCTUAL_SHARD_URLS}
  - target: {kind: Deployment, labelSelector: app.kubernetes.io/component=queue-worker}
    patch: *shard-urls
  # the forecast covers both shards, so each scales for half of it
  - target: {kind: ScaledObject, name: punctual-worker}
    patch: |
      - {op: replace, path: /spec/triggers/2/metadata/query, value: 'max(punctual_forecast_processes{namespace="punctual",queue="default"}) / 2'}
      - {op: replace, path: /spec/triggers/3/metadata/query, value: 'max(punctual_queue_backlog{namespace="punctual",queue="default"} - punctual_queue_async_backlog) / 2'}
      - {op: replace, path: /spec/triggers/4/metadata/query, value: 'max(punctual_queue_async_backlog{namespace="punctual",queue="default"}) / 2'}
  - target: {kind: Job, name: punctual-release}
    patch: |
      - op: add
        path: /spec/template/spec/initContainers/1/env/-
        value: {name: PUNCTUAL_SHARD_URLS_FILE, value: /run/secrets/punctual/PUNCTUAL_SHARD_URLS}
      - op: add
        path: /spec/template/spec/initContainers/1/env/-
        value: {name: PUNCTUAL_SHARD_LINK_URLS_FILE, value: /run/secrets/punctual/PUNCTUAL_SHARD_LINK_URLS}
      - op: add
        path: /spec/template/spec/volumes/-
        value:
          name: shards
          projected:
            defaultMode: 0440
            sources:
              - secret: {name: punctual-link, items: [{key: password, path: link}]}
              - secret: {name: punctual-postgresql-shard1-superuser, items: [{key: password, path: superuser1}]}
      - op: add
        path: /spec/template/spec/initContainers/0/volumeMounts/-
        value: &mount {name: shards, mountPath: /run/secrets/shards, readOnly: true}
      - {op: add, path: /spec/template/spec/containers/0/volumeMounts/-, value: *mount}
      - op: replace
        path: /spec/template/spec/initContainers/0/command/2
        value: &script |
          set -eu
          LINK_PASSWORD=$(cat /run/secrets/shards/link)
          export LINK_PASSWORD
          for name in WEB BEAT WORKER; do
            export "${name}_PASSWORD_SECOND=$(cat "/run/secrets/second/${name}_PASSWORD_SECOND")"
          done
          apply() { # HOST PASSWORD_FILE
            PGPASSWORD=$(cat "$2") psql --no-psqlrc --quiet --file=/permissions/postgresql.sql \
              "host=$1 dbname=punctual user=postgres sslmode=verify-full \
              sslrootcert=/run/secrets/postgresql/ca.crt connect_timeout=10"
          }
          apply punctual-postgresql-rw /run/secrets/superuser/password
          apply punctual-postgresql-shard1-rw /run/secrets/shards/superuser1
      - {op: replace, path: /spec/template/spec/containers/0/command/2, value: *script}
replacements:
  - source: {kind: Cluster, name: punctual-postgresql, fieldPath: spec}
    targets:
      - {select: {kind: Cluster, name: punctual-postgresql-shard1}, fieldPaths: [spec], options: {create: true}}
  - source: {kind: Deployment, name: punctual-beat, fieldPath: spec}
    targets:
      - {select: {kind: Deployment, name: punctual-beat-shard1}, fieldPaths: [spec], options: {create: true}}
  - source: {kind: PodDisruptionBudget, name: punctual-beat, fieldPath: spec}
    targets:
      - {select: {kind: PodDisruptionBudget, name: punctual-beat-shard1}, fieldPaths: [spec], options: {create: true}}
  - source: {kind: Deployment, name: punctual-worker, fieldPath: spec}
    targets:
      - {select: {kind: Deployment, name: punctual-worker-shard1}, fieldPaths: [spec], options: {create: true}}
  - source: {kind: PodDisruptionBudget, name: punctual-worker, fieldPath: spec}
    targets:
      - {select: {kind: PodDisruptionBudget, name: punctual-worker-shard1}, fieldPaths: [spec], options: {create: true}}
  - source: {kind: ScaledObject, name: punctual-worker, fieldPath: spec}
    targets:
      - {select: {kind: ScaledObject, name: punctual-worker-shard1}, fieldPaths: [spec], options: {create: true}}
  - source: {kind: Job, name: punctual-release, fieldPath: spec}
    targets:
      - {select: {kind: CronJob, name: punctual-split}, fieldPaths: [spec.jobTemplate.spec], options: {create: true}}

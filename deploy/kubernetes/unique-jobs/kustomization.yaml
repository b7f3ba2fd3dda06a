# Ends the name of each job in a hash of its content, as for a generated ConfigMap. An apply then never meets an earlier
# job that it would have to change. List it as the last component of the outermost overlay.
# It is optional, because scripts for released versions wait for the jobs by name.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
patches:
  - target: {kind: Job, name: punctual-release}
    patch: |
      - {op: replace, path: /spec/ttlSecondsAfterFinished, value: 3600}
  - target: {kind: Job, name: punctual-release|punctual-broker-users}
    patch: |
      kind: Job
      metadata:
        name: any
        annotations: {internal.config.kubernetes.io/needsHashSuffix: enabled}
replacements:
  # The hash is computed before a job gets the hashed name of its ConfigMap, so it must cover the ConfigMap's files.
  - source: {kind: ConfigMap, name: punctual-permissions, fieldPath: "data.[postgresql.sql]"}
    targets:
      - select: {kind: Job, labelSelector: punctual/first=true}
        fieldPaths: ["metadata.annotations.[punctual/postgresql.sql]"]
        options: {create: true}
  - source: {kind: ConfigMap, name: punctual-permissions, fieldPath: "data.[rabbitmq.sh]"}
    targets:
      - select: {kind: Job, labelSelector: punctual/first=true}
        fieldPaths: ["metadata.annotations.[punctual/rabbitmq.sh]"]
        options: {create: true}
  - source: {kind: ConfigMap, name: punctual-permissions, fieldPath: "data.[redis.sh]"}
    targets:
      - select: {kind: Job, labelSelector: punctual/first=true}
        fieldPaths: ["metadata.annotations.[punctual/redis.sh]"]
        options: {create: true}
  - source: {kind: ConfigMap, name: punctual-permissions, fieldPath: "data.[users.acl]"}
    targets:
      - select: {kind: Job, labelSelector: punctual/first=true}
        fieldPaths: ["metadata.annotations.[punctual/users.acl]"]
        options: {create: true}

# A second shard, see docs/guides/operating/kustomize.md. Use it in an overlay on top of yours, as overlays/shards
# does, because shard 1 is a copy of shard 0 without the patches of the overlay that lists this component.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
components: [copies]
patches:
  # with the same certificate authority, each process needs only one file to verify both clusters
  - target: {kind: Cluster, name: punctual-postgresql-shard1}
    patch: |
      - {op: add, path: /spec/certificates, value: {serverCASecret: punctual-postgresql-ca}}
  # The pods of shard 1 have their own labels, because two autoscalers or disruption budgets must not select one pod.
  - target: {kind: Deployment, name: punctual-beat-shard1}
    patch: |
      - {op: add, path: /spec/template/spec/containers/0/env/-, value: {name: PUNCTUAL_SHARD, value: "1"}}
      - op: replace
        path: /spec/selector/matchLabels
        value: &labels {app.kubernetes.io/name: punctual, app.kubernetes.io/component: beat-shard1}
      - {op: replace, path: /spec/template/metadata/labels, value: *labels}
      - {op: replace, path: /spec/template/spec/topologySpreadConstraints/0/labelSelector/matchLabels, value: *labels}
      - {op: replace, path: /spec/template/spec/topologySpreadConstraints/1/labelSelector/matchLabels, value: *labels}
  - target: {kind: PodDisruptionBudget, name: punctual-beat-shard1}
    patch: |
      - {op: replace, path: /spec/selector/matchLabels/app.kubernetes.io~1component, value: beat-shard1}
  - target: {kind: Deployment, name: punctual-worker-shard1}
    patch: |
      - {op: add, path: /spec/template/spec/containers/0/env/-, value: {name: PUNCTUAL_SHARD, value: "1"}}
      - op: replace
        path: /spec/selector/matchLabels
        value: &labels {app.kubernetes.io/name: punctual, app.kubernetes.io/component: worker-shard1}
      - {op: replace, path: /spec/template/metadata/labels, value: *labels}
      - {op: replace, path: /spec/template/spec/topologySpreadConstraints/0/labelSelector/matchLabels, value: *labels}
      - {op: replace, path: /spec/template/spec/topologySpreadConstraints/1/labelSelector/matchLabels, value: *labels}
  - target: {kind: PodDisruptionBudget, name: punctual-worker-shard1}
    patch: |
      - {op: replace, path: /spec/selector/matchLabels/app.kubernetes.io~1component, value: worker-shard1}
  - target: {kind: ScaledObject, name: punctual-worker-shard1}
    patch: |
      - {op: replace, path: /spec/scaleTargetRef/name, value: punctual-worker-shard1}
      - {op: replace, path: /spec/triggers/0/metadata/queueName, value: shard1.default}
      - {op: replace, path: /spec/triggers/1/metadata/queueName, value: shard1.default.async}
  # The job of a release, with the split in place of the migration. It needs pg_dump, and room for one dump.
  - target: {kind: CronJob, name: punctual-split}
    patch: |
      - {op: replace, path: /spec/jobTemplate/spec/backoffLimit, value: 3}
      - {op: replace, path: /spec/jobTemplate/spec/ttlSecondsAfterFinished, value: 3600}
      - {op: remove, path: /spec/jobTemplate/spec/activeDeadlineSeconds}
      - op: replace
        path: /spec/jobTemplate/spec/template/spec/initContainers/1/command
        value: [python, -m, punctual.cli, shards, split, --yes]
      - {op: replace, path: /spec/jobTemplate/spec/template/spec/initContainers/1/image, value: punctual-backup}
      - {op: replace, path: /spec/jobTemplate/spec/template/spec/volumes/0, value: {name: tmp, emptyDir: {}}}
  - target: {kind: PodMonitor, name: punctual-beat}
    patch: |
      - op: replace
        path: /spec/selector
        value:
          matchLabels: {app.kubernetes.io/name: punctual}
          matchExpressions: [{key: app.kubernetes.io/component, operator: In, values: [beat, beat-shard1]}]
  - target: {kind: PodMonitor, name: punctual-worker}
    patch: |
      - op: replace
        path: /spec/selector
        value:
          matchLabels: {app.kubernetes.io/name: punctual}
          matchExpressions: [{key: app.kubernetes.io/component, operator: In, values: [worker, queue-worker, worker-shard1]}]
  # The network treats the pods of shard 1 like those of shard 0, and the two clusters can read each other.
  - target: {kind: NetworkPolicy, name: processes-to-stores|worker-to-the-world|metrics}
    patch: |
      - {op: add, path: /spec/podSelector/matchExpressions/0/values/-, value: beat-shard1}
      - {op: add, path: /spec/podSelector/matchExpressions/0/values/-, value: worker-shard1}
  - target: {kind: NetworkPolicy, name: postgresql|rabbitmq|redis}
    patch: |
      - {op: add, path: /spec/ingress/0/from/0/podSelector/matchExpressions/0/values/-, value: beat-shard1}
      - {op: add, path: /spec/ingress/0/from/0/podSelector/matchExpressions/0/values/-, value: worker-shard1}
  - target: {kind: NetworkPolicy, name: processes-to-stores|release|postgresql}
    patch: |
      - op: replace
        path: /spec/egress/0/to/0/podSelector
        value:
          matchExpressions:
            - {key: cnpg.io/cluster, operator: In, values: [punctual-postgresql, punctual-postgresql-shard1]}
  - target: {kind: NetworkPolicy, name: postgresql}
    patch: |
      - {op: copy, from: /spec/egress/0/to/0/podSelector, path: /spec/podSelector}
      - {op: copy, from: /spec/egress/0/to/0/podSelector, path: /spec/ingress/1/from/0/podSelector}
  # these objects are applied before the split, while the processes still run with one database
  - target: {kind: Cluster|CronJob|NetworkPolicy}
    patch: |
      kind: any
      metadata: {name: any, labels: {punctual/split: "true"}}

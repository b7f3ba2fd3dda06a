apiVersion: builtin
kind: ReplacementTransformer
metadata:
  name: keda-namespace
replacements:
  - source: {kind: Deployment, name: punctual-worker, fieldPath: metadata.namespace}
    targets:
      - &queries
        select: {kind: ScaledObject, name: punctual-worker}
        fieldPaths: [spec.triggers.2.metadata.query, spec.triggers.3.metadata.query, spec.triggers.4.metadata.query]
        options: {delimiter: '"', index: 1}
      - <<: *queries
        select: {kind: ScaledObject, name: punctual-worker-shard1}

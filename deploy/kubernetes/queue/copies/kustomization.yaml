# A separate component, because kustomize applies the patches of one file before its replacements.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
resources: [objects.yaml]
replacements:
  - source: {kind: Deployment, name: punctual-worker, fieldPath: spec}
    targets:
      - {select: {kind: Deployment, name: punctual-worker-reports}, fieldPaths: [spec], options: {create: true}}
  - source: {kind: PodDisruptionBudget, name: punctual-worker, fieldPath: spec}
    targets:
      - {select: {kind: PodDisruptionBudget, name: punctual-worker-reports}, fieldPaths: [spec], options: {create: true}}

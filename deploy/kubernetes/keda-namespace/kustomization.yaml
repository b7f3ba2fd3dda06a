# Writes the overlay's namespace into KEDA's queries. List it under `transformers` in the overlay that sets `namespace`,
# because the replacements of a base or a component would run before that setting.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources: [transformer.yaml]

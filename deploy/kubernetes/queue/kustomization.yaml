# Two workers for the queue `reports`. For each of your queues, copy this folder, replace that word in its three files,
# and add the copy to the `components` of your overlay, after `drain`. Add the queue to QUEUES in base/release.yaml.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
components: [copies]
patches:
  # The pods have their own labels, because Kubernetes refuses to evict a pod that two disruption budgets select.
  - target: {kind: Deployment, name: punctual-worker-reports}
    patch: |
      - {op: add, path: /spec/replicas, value: 2}
      - {op: add, path: /spec/template/spec/containers/0/command/-, value: --queues=reports}
      - op: replace
        path: /spec/selector/matchLabels
        value: &labels {app.kubernetes.io/name: punctual, app.kubernetes.io/component: queue-worker, punctual/queue: reports}
      - {op: replace, path: /spec/template/metadata/labels, value: *labels}
      - {op: replace, path: /spec/template/spec/topologySpreadConstraints/0/labelSelector/matchLabels, value: *labels}
      - {op: replace, path: /spec/template/spec/topologySpreadConstraints/1/labelSelector/matchLabels, value: *labels}
  - target: {kind: PodDisruptionBudget, name: punctual-worker-reports}
    patch: |
      - op: replace
        path: /spec/selector/matchLabels
        value: {app.kubernetes.io/name: punctual, app.kubernetes.io/component: queue-worker, punctual/queue: reports}

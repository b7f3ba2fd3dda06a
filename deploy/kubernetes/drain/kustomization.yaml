# Lets a worker finish its runs before its pod ends. Add `components: [../../drain]` to an overlay.
# Not for spot machines: they disappear after 120 s, and the runs would count as crashed instead of being requeued.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
patches:
  - target: {kind: Deployment, labelSelector: app.kubernetes.io/component=worker}
    patch: |
      apiVersion: apps/v1
      kind: Deployment
      metadata: {name: all}
      spec:
        template:
          metadata:
            annotations:
              # the cluster autoscaler would wait only 10 minutes before it removes the machine
              cluster-autoscaler.kubernetes.io/safe-to-evict: "false"
          spec:
            terminationGracePeriodSeconds: 90000  # an hour more than the longest timeout of a task
            containers:
              - name: worker
                args: [--pidfile=/tmp/worker.pid]  # the pod's first process is not the worker
                lifecycle:
                  preStop:
                    exec:
                      command:
                        - sh
                        - -c
                        - pid=$(cat /tmp/worker.pid) && kill -USR2 $pid && while kill -0 $pid; do sleep 1; done

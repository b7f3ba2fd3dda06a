# Makes these files available to deploy/kubernetes, because kustomize reads files only from below its own folder.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
configMapGenerator:
  - name: punctual-permissions
    options: {labels: {punctual/first: "true"}}  # an upgrade applies it first
    files: [postgresql.sql, rabbitmq.sh, redis.sh, users.acl]

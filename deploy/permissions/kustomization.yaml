# Makes these files available to deploy/kubernetes, because kustomize reads files only from below its own folder.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
configMapGenerator:
  - name: punctual-permissions
    options: {labels: {punctual/first: "true"}}  # an upgrade applies it first
    files: [redis.sh, users.acl]
  # One for each server, so that a change for one of them neither restarts Redis nor changes the other job.
  - name: punctual-database-permissions
    options: {labels: {punctual/first: "true"}}
    files: [postgresql.sql]
  - name: punctual-broker-permissions
    options: {labels: {punctual/first: "true"}}
    files: [rabbitmq.sh]

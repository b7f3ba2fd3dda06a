# All traffic is forbidden except for the connections below. Probes come from the node and need no rule.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: deny-all
spec:
  podSelector: {}
  policyTypes: [Ingress, Egress]
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: names
spec:
  podSelector: {}
  policyTypes: [Egress]
  egress:
    - to:
        - namespaceSelector:
            matchLabels: {kubernetes.io/metadata.name: kube-system}
      ports: [{protocol: UDP, port: 53}, {protocol: TCP, port: 53}]
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: processes-to-stores
spec:
  podSelector:
    matchLabels: {app.kubernetes.io/name: punctual}
    matchExpressions: [{key: app.kubernetes.io/component, operator: In, values: [web, beat, worker, queue-worker]}]
  policyTypes: [Egress]
  egress:
    - to:
        - podSelector:
            matchLabels: {cnpg.io/cluster: punctual-postgresql}
      ports: [{port: 5432}]
    - to:
        - podSelector:
            matchLabels: {app.kubernetes.io/name: punctual, app.kubernetes.io/component: redis}
      ports: [{port: 6379}, {port: 26379}]
    - to:
        - podSelector:
            matchLabels: {app.kubernetes.io/name: punctual-rabbitmq}
      ports: [{port: 5672}]
---
# Targets may call any public address, but no private one, nothing in the cluster, and not the cloud's metadata service.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: worker-to-the-world
spec:
  # beats send notifications themselves while no worker is running
  podSelector:
    matchLabels: {app.kubernetes.io/name: punctual}
    matchExpressions: [{key: app.kubernetes.io/component, operator: In, values: [beat, worker, queue-worker]}]
  policyTypes: [Egress]
  egress:
    - to:
        - ipBlock:
            cidr: 0.0.0.0/0
            except:
              - 0.0.0.0/8
              - 10.0.0.0/8
              - 100.64.0.0/10
              - 127.0.0.0/8
              - 168.63.129.16/32  # Azure's metadata service
              - 169.254.0.0/16
              - 172.16.0.0/12
              - 192.168.0.0/16
              - 224.0.0.0/4
              - 240.0.0.0/4
        - ipBlock:
            cidr: 2000::/3  # public IPv6 addresses
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: flower
spec:
  # no ingress: people connect with kubectl port-forward
  podSelector:
    matchLabels: {app.kubernetes.io/name: punctual, app.kubernetes.io/component: flower}
  policyTypes: [Egress]
  egress:
    - to:
        - podSelector:
            matchLabels: {app.kubernetes.io/name: punctual-rabbitmq}
      ports: [{port: 5672}]
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: release
spec:
  podSelector:
    matchLabels: {app.kubernetes.io/name: punctual, app.kubernetes.io/component: release}
  policyTypes: [Egress]
  egress:
    - to:
        - podSelector:
            matchLabels: {cnpg.io/cluster: punctual-postgresql}
      ports: [{port: 5432}]
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: broker-users
spec:
  podSelector:
    matchLabels: {app.kubernetes.io/name: punctual, app.kubernetes.io/component: broker-users}
  policyTypes: [Egress]
  egress:
    - to:
        - podSelector:
            matchLabels: {app.kubernetes.io/name: punctual-rabbitmq}
      ports: [{port: 4369}, {port: 25672}]
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: web
spec:
  podSelector:
    matchLabels: {app.kubernetes.io/name: punctual, app.kubernetes.io/component: web}
  policyTypes: [Ingress]
  ingress:
    - from:
        - namespaceSelector:
            matchLabels: {kubernetes.io/metadata.name: ingress-nginx}
        - namespaceSelector:
            matchLabels: {kubernetes.io/metadata.name: monitoring}
      ports: [{port: 8000}]
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: metrics
spec:
  podSelector:
    matchLabels: {app.kubernetes.io/name: punctual}
    matchExpressions: [{key: app.kubernetes.io/component, operator: In, values: [beat, worker, queue-worker]}]
  policyTypes: [Ingress]
  ingress:
    - from:
        - namespaceSelector:
            matchLabels: {kubernetes.io/metadata.name: monitoring}
      ports: [{port: 9540}]
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: postgresql
spec:
  podSelector:
    matchLabels: {cnpg.io/cluster: punctual-postgresql}
  policyTypes: [Ingress, Egress]
  ingress:
    - from:
        - podSelector:
            matchLabels: {app.kubernetes.io/name: punctual}
            matchExpressions: [{key: app.kubernetes.io/component, operator: In, values: [web, beat, worker, release, queue-worker]}]
      ports: [{port: 5432}]
    - from:
        - podSelector:
            matchLabels: {cnpg.io/cluster: punctual-postgresql}
        - namespaceSelector:
            matchLabels: {kubernetes.io/metadata.name: cnpg-system}
      ports: [{port: 5432}, {port: 8000}]
    - from:
        - namespaceSelector:
            matchLabels: {kubernetes.io/metadata.name: monitoring}
      ports: [{port: 9187}]
  egress:
    - to:
        - podSelector:
            matchLabels: {cnpg.io/cluster: punctual-postgresql}
      ports: [{port: 5432}, {port: 8000}]
    # its manager connects to Kubernetes and to the backup storage, whose addresses differ between clusters
    - ports: [{port: 443}, {port: 6443}]
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: rabbitmq
spec:
  podSelector:
    matchLabels: {app.kubernetes.io/name: punctual-rabbitmq}
  policyTypes: [Ingress, Egress]
  ingress:
    - from:
        - podSelector:
            matchLabels: {app.kubernetes.io/name: punctual}
            matchExpressions: [{key: app.kubernetes.io/component, operator: In, values: [web, beat, worker, flower, queue-worker]}]
        - namespaceSelector:
            matchLabels: {kubernetes.io/metadata.name: keda}
      ports: [{port: 5672}]
    - from:
        - podSelector:
            matchLabels: {app.kubernetes.io/name: punctual-rabbitmq}
        - podSelector:
            matchLabels: {app.kubernetes.io/name: punctual, app.kubernetes.io/component: broker-users}
      ports: [{port: 4369}, {port: 25672}]
    - from:
        - namespaceSelector:
            matchLabels: {kubernetes.io/metadata.name: rabbitmq-system}
      ports: [{port: 15672}]
    - from:
        - namespaceSelector:
            matchLabels: {kubernetes.io/metadata.name: monitoring}
      ports: [{port: 15692}]
  egress:
    - to:
        - podSelector:
            matchLabels: {app.kubernetes.io/name: punctual-rabbitmq}
      ports: [{port: 4369}, {port: 25672}]
    - ports: [{port: 443}, {port: 6443}]  # the Kubernetes API, for peer discovery
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: redis
spec:
  podSelector:
    matchLabels: {app.kubernetes.io/name: punctual, app.kubernetes.io/component: redis}
  policyTypes: [Ingress, Egress]
  ingress:
    - from:
        - podSelector:
            matchLabels: {app.kubernetes.io/name: punctual}
            matchExpressions: [{key: app.kubernetes.io/component, operator: In, values: [web, beat, worker, redis, queue-worker]}]
      ports: [{port: 6379}, {port: 26379}]
  egress:
    - to:
        - podSelector:
            matchLabels: {app.kubernetes.io/name: punctual, app.kubernetes.io/component: redis}
      ports: [{port: 6379}, {port: 26379}]

# The fields that the manifests use of kinds which are not Kubernetes's own, with their types; `any` is a field whose
# inside is of a built-in kind or free. By hand, from the operators' documentation and the types that they publish:
#   CloudNativePG 1.29, cloudnative-pg.io: API reference; its Barman Cloud plugin 0.16: usage
#   RabbitMQ Cluster Operator, rabbitmq/cluster-operator: api/v1beta1/rabbitmqcluster_types.go
#   KEDA 2, Karpenter 1, Prometheus Operator: the npm packages @kubernetes-models/{keda,karpenter,prometheus-operator},
#   against whose schemas these manifests were also held once
HTTPRoute:
  apiVersion: gateway.networking.k8s.io/v1
  spec:
    parentRefs: [{name: str, namespace: str, sectionName: str}]
    hostnames: [str]
    rules:
      - matches: [{path: {type: str, value: str}}]
        backendRefs: [{name: str, port: int}]
        timeouts: {request: str}
Cluster:
  apiVersion: postgresql.cnpg.io/v1
  spec:
    instances: int
    imageName: str
    enableSuperuserAccess: bool
    certificates: {serverCASecret: str}
    bootstrap: {initdb: {database: str, owner: str, secret: {name: str}}}
    postgresql:
      parameters: any  # of strings
      synchronous: {method: str, number: int, dataDurability: str}
    managed:
      roles:
        - name: str
          ensure: str
          login: bool
          inherit: bool
          connectionLimit: int
          passwordSecret: {name: str}
    storage: {size: str}
    walStorage: {size: str}
    resources: any
    affinity: {enablePodAntiAffinity: bool, podAntiAffinityType: str, topologyKey: str}
    plugins:
      - {name: str, isWALArchiver: bool, parameters: {barmanObjectName: str}}
ScheduledBackup:
  apiVersion: postgresql.cnpg.io/v1
  spec:
    schedule: str
    immediate: bool
    backupOwnerReference: str
    cluster: {name: str}
    method: str
    pluginConfiguration: {name: str}
ObjectStore:
  apiVersion: barmancloud.cnpg.io/v1
  spec:
    retentionPolicy: str
    configuration:
      destinationPath: str
      s3Credentials: {accessKeyId: {name: str, key: str}, secretAccessKey: {name: str, key: str}}
      wal: {compression: str}
      data: {compression: str}
RabbitmqCluster:
  apiVersion: rabbitmq.com/v1beta1
  spec:
    replicas: int
    image: str
    persistence: {storage: str}
    resources: any
    rabbitmq: {additionalConfig: str}
    override: {statefulSet: {spec: {template: {spec: any}}}}
ScaledObject:
  apiVersion: keda.sh/v1alpha1
  spec:
    scaleTargetRef: {name: str}
    minReplicaCount: int
    maxReplicaCount: int
    pollingInterval: int
    fallback: {failureThreshold: int, replicas: int}
    advanced: {horizontalPodAutoscalerConfig: {behavior: any}}
    triggers:
      - type: str
        metricType: str
        authenticationRef: {name: str}
        metadata: any  # of strings, each scaler has its own
TriggerAuthentication:
  apiVersion: keda.sh/v1alpha1
  spec:
    secretTargetRef:
      - {parameter: str, name: str, key: str}
PodMonitor:
  apiVersion: monitoring.coreos.com/v1
  spec:
    selector: {matchLabels: any, matchExpressions: [{key: str, operator: str, values: [str]}]}
    podMetricsEndpoints:
      - {port: str, path: str, interval: str, relabelings: [{targetLabel: str, replacement: str}]}
PrometheusRule:
  apiVersion: monitoring.coreos.com/v1
  spec:
    groups:
      - name: str
        rules: [{alert: str, expr: str, for: str, labels: {severity: str}, annotations: {summary: str, description: str}}]
NodePool:
  apiVersion: karpenter.sh/v1
  spec:
    weight: int
    template:
      spec:
        nodeClassRef: {group: str, kind: str, name: str}
        taints: [{key: str, effect: str}]
        requirements: [{key: str, operator: str, values: [str]}]
        expireAfter: str
        terminationGracePeriod: str
    disruption: {consolidationPolicy: str, consolidateAfter: str, budgets: [{nodes: str}]}
    limits: {cpu: str}
EC2NodeClass:
  apiVersion: karpenter.k8s.aws/v1
  spec:
    role: str
    amiSelectorTerms: [{alias: str}]
    subnetSelectorTerms: [{tags: any}]
    securityGroupSelectorTerms: [{tags: any}]
    metadataOptions: {httpTokens: str, httpPutResponseHopLimit: int}

{{/* The parts that the Deployments share. Each template takes a process: see _helpers.tpl. */}}

{{/* A Deployment up to its pod's own fields and containers, which the caller adds. */}}
{{- define "punctual.deployment" -}}
apiVersion: apps/v1
kind: Deployment
metadata:
  {{- include "punctual.metadata" . | nindent 2 }}
spec:
  {{- if not (or (.values.autoscaling).enabled (.values.keda).enabled) }}
  replicas: {{ dig "replicaCount" 1 .values }}
  {{- end }}
  selector:
    matchLabels:
      {{- include "punctual.selectorLabels" . | nindent 6 }}
  strategy:
    rollingUpdate: {maxSurge: 25%, maxUnavailable: 0}
  template:
    metadata:
      {{- include "punctual.podMetadata" . | nindent 6 }}
    spec:
      serviceAccountName: {{ include "punctual.serviceAccountName" .root }}
      {{- include "punctual.pod" . | nindent 6 }}
      topologySpreadConstraints:
        {{- range list "topology.kubernetes.io/zone" "kubernetes.io/hostname" }}
        - topologyKey: {{ . }}
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels:
              {{- include "punctual.selectorLabels" $ | nindent 14 }}
          matchLabelKeys: [pod-template-hash]
        {{- end }}
{{- end }}

{{- define "punctual.disruptionBudget" -}}
{{- if .values.podDisruptionBudget.enabled }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  {{- include "punctual.metadata" . | nindent 2 }}
spec:
  maxUnavailable: {{ .values.podDisruptionBudget.maxUnavailable }}
  selector:
    matchLabels:
      {{- include "punctual.selectorLabels" . | nindent 6 }}
{{- end }}
{{- end }}

{{- define "punctual.autoscaler" -}}
{{- $scaling := .values.autoscaling }}
{{- if $scaling.enabled }}
---
apiVersion: autoscaling/v2
kind: HorizontalPodAutoscaler
metadata:
  {{- include "punctual.metadata" . | nindent 2 }}
spec:
  scaleTargetRef: {apiVersion: apps/v1, kind: Deployment, name: {{ include "punctual.processName" . }}}
  minReplicas: {{ $scaling.minReplicas }}
  maxReplicas: {{ $scaling.maxReplicas }}
  metrics:
    {{- range $name, $percent := dict "cpu" $scaling.targetCPUUtilizationPercentage "memory" $scaling.targetMemoryUtilizationPercentage }}
    {{- if $percent }}
    - type: Resource
      resource:
        name: {{ $name }}
        target: {type: Utilization, averageUtilization: {{ $percent }}}
    {{- end }}
    {{- end }}
{{- end }}
{{- end }}

{{/* deploy/kubernetes/base/worker.yaml explains the thresholds. */}}
{{- define "punctual.scaledObject" -}}
{{- $keda := .values.keda }}
{{- $name := include "punctual.processName" . }}
{{- $prefix := (.root.Values.settings).PUNCTUAL_QUEUE_PREFIX | default "" }}
{{- if $keda.enabled }}
---
apiVersion: keda.sh/v1alpha1
kind: TriggerAuthentication
metadata:
  {{- include "punctual.metadata" . | nindent 2 }}
spec:
  secretTargetRef:
    - {parameter: host, name: {{ include "punctual.secretName" .root | quote }}, key: BROKER_URL}
---
apiVersion: keda.sh/v1alpha1
kind: ScaledObject
metadata:
  {{- include "punctual.metadata" . | nindent 2 }}
spec:
  scaleTargetRef: {name: {{ $name }}}
  minReplicaCount: {{ $keda.minReplicas }}
  maxReplicaCount: {{ $keda.maxReplicas }}
  pollingInterval: 10
  advanced:
    horizontalPodAutoscalerConfig:
      behavior:
        scaleDown: {stabilizationWindowSeconds: 600}
  triggers:
    {{- range $queue := without .values.queues "punctual" }}
    {{- range $suffix, $length := dict "" "16" ".async" "40" }}
    - type: rabbitmq
      metricType: AverageValue
      authenticationRef: {name: {{ $name }}}
      metadata:
        protocol: amqp
        queueName: {{ print $prefix $queue $suffix | quote }}
        mode: QueueLength
        value: {{ quote $length }}
    {{- end }}
    {{- if $keda.prometheusAddress }}
    {{- $thresholds := dict "max(punctual_forecast_processes{%s})" "48" }}
    {{- $_ := set $thresholds "max(punctual_queue_backlog{%s} - punctual_queue_async_backlog)" "48" }}
    {{- $_ := set $thresholds "max(punctual_queue_async_backlog{%s})" "2000" }}
    {{- $labels := printf "namespace=%q,queue=%q" $.root.Release.Namespace $queue }}
    {{- if $.root.Values.podMonitor.enabled }}
    {{- $labels = printf "%s,installation=%q" $labels $.root.Release.Name }}
    {{- end }}
    {{- range $query, $threshold := $thresholds }}
    - type: prometheus
      metricType: AverageValue
      metadata:
        serverAddress: {{ quote $keda.prometheusAddress }}
        query: {{ printf $query $labels | quote }}
        threshold: {{ quote $threshold }}
        ignoreNullValues: "true"
    {{- end }}
    {{- end }}
    {{- end }}
{{- end }}
{{- end }}

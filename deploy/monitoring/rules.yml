# Alerts. docs/guides/operating/monitoring.md#prometheus-alerts explains each alert and its remedy under its name.
#
# The promise: 99.9 % of all runs start within 10 s of their slot. So the error budget of a month is 0.1 % of its runs.
# The first alerts measure its burn rate. A rate of 14.4 uses 2 % of the budget in an hour, 6 uses 5 % in six hours, and
# 1 uses 10 % in three days. A second, shorter window ends the alert soon after the problem. A single late run does not
# raise an alert.
groups:
  - name: promise
    rules:
      - alert: ErrorBudgetBurnsFast
        expr: >-
          max(punctual_slo_missed_ratio{window="1h"}) > 14.4 * 0.001
          and max(punctual_slo_missed_ratio{window="5m"}) > 14.4 * 0.001
          and max(punctual_slo_missed_ratio{window="1h"} * punctual_slo_runs{window="1h"}) > 1.5
        labels: {severity: page}
        annotations:
          summary: "{{ $value | humanizePercentage }} of the runs of the last hour did not start within 10 s."
      - alert: ErrorBudgetBurns
        expr: >-
          max(punctual_slo_missed_ratio{window="6h"}) > 6 * 0.001
          and max(punctual_slo_missed_ratio{window="30m"}) > 6 * 0.001
          and max(punctual_slo_missed_ratio{window="6h"} * punctual_slo_runs{window="6h"}) > 1.5
        labels: {severity: page}
        annotations:
          summary: "{{ $value | humanizePercentage }} of the runs of the last six hours did not start within 10 s."
      - alert: ErrorBudgetBurnsSlowly
        expr: >-
          max(punctual_slo_missed_ratio{window="3d"}) > 0.001
          and max(punctual_slo_missed_ratio{window="6h"}) > 0.001
          and max(punctual_slo_missed_ratio{window="3d"} * punctual_slo_runs{window="3d"}) > 1.5
        labels: {severity: ticket}
        annotations:
          summary: "{{ $value | humanizePercentage }} of the runs of three days did not start within 10 s."
      - alert: CanarySilent
        expr: max by (queue) (punctual_canary_silent) > 0
        for: 15s
        labels: {severity: page}
        annotations:
          summary: "Queue {{ $labels.queue }} executes neither its canary nor other runs."
      - alert: TasksOverdue
        expr: max(punctual_tasks_overdue) > 0
        for: 30s
        labels: {severity: page}
        annotations:
          summary: "{{ $value }} tasks have been due for over 3 s and are not fired."

  - name: processes
    rules:
      # most other alerts use the metrics of web and cannot fire without them
      - alert: NoWeb
        expr: absent(punctual_up)
        for: 1m
        labels: {severity: page}
        annotations:
          summary: "No web process answers Prometheus: the API is down, and most other alerts cannot fire."
      - alert: NoBeat
        expr: max(punctual_nodes{kind="beat"}) == 0
        for: 15s
        labels: {severity: page}
        annotations:
          summary: "No beat is running: no task is fired."
      - alert: OneBeatLeft
        expr: max(punctual_nodes{kind="beat"}) == 1
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: "Only one beat is running. If it fails, runs will be late."
      - alert: BucketWithoutOwner
        expr: max by (bucket) (punctual_bucket_holders) == 0
        for: 30s
        labels: {severity: page}
        annotations:
          summary: "No beat holds bucket {{ $labels.bucket }}: the overdue sweep fires its runs, 3 s late."
      - alert: BeatHangs
        expr: max(punctual_oldest_tick_seconds) > 10
        for: 15s
        labels: {severity: page}
        annotations:
          summary: "A beat has not ticked for {{ $value | humanizeDuration }}."
      - alert: QueueWithoutWorkers
        expr: max by (queue) (punctual_queue_waiting) > 0 and max by (queue) (punctual_queue_processes) == 0
        for: 30s
        labels: {severity: page}
        annotations:
          summary: "{{ $value }} runs wait on queue {{ $labels.queue }}, which no worker consumes."
      # the metrics of queues add up all shards, so the workers of another shard hide this case
      - alert: ShardWithoutWorkers
        expr: max by (shard) (punctual_shard_workers) == 0
        for: 30s
        labels: {severity: page}
        annotations:
          summary: "Shard {{ $labels.shard }} has no worker: its runs do not start."
      - alert: ProcessNotScraped
        expr: up{job=~"punctual-.*"} == 0
        for: 2m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.instance }} of {{ $labels.job }} does not answer Prometheus."

  - name: runs
    rules:
      - alert: PendingPilesUp
        # the maximum, because a run does not count for a second after each attempt to send it
        expr: max(max_over_time(punctual_oldest_run_seconds{state="pending"}[45s])) > 10
        for: 30s
        labels: {severity: page}
        annotations:
          summary: "A run was recorded {{ $value | humanizeDuration }} ago but has not been sent."
      - alert: RetriesPileUp
        expr: >-
          sum(rate(punctual_runs_total{state="retrying"}[10m]))
          > 0.5 * sum(rate(punctual_runs_total{state=~"succeeded|failed"}[10m]))
          and sum(increase(punctual_runs_total{state="retrying"}[10m])) > 20
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $value | humanize }} attempts per second will be retried: more than one for every two runs that end."
      - alert: RunsFail
        expr: >-
          sum(rate(punctual_runs_total{state="failed"}[15m]))
          > 0.1 * sum(rate(punctual_runs_total{state=~"succeeded|failed"}[15m]))
          and sum(increase(punctual_runs_total{state="failed"}[15m])) > 10
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $value | humanize }} runs per second fail after their last attempt: more than one in ten."
      - alert: TasksAutoPaused
        expr: max(punctual_tasks_auto_paused) > 0
        for: 1m
        labels: {severity: ticket}
        annotations:
          summary: "Punctual has paused {{ $value }} tasks that cannot be fired."
      - alert: SystemProblem
        expr: max by (subject) (punctual_system_problems) > 0
        for: 1m
        labels: {severity: ticket}
        annotations:
          summary: "Punctual has an open incident about itself: {{ $labels.subject }}."
      - alert: DeadLetters
        expr: max(punctual_queue_messages{queue="punctual.dead"}) > 0
        for: 1m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $value }} unreadable messages are in the queue punctual.dead."

  - name: stores
    rules:
      - alert: DatabaseUnavailable
        expr: max(punctual_up) == 0
        for: 15s
        labels: {severity: page}
        annotations:
          summary: "No web process can connect to PostgreSQL."
      - alert: BrokerDoesNotConfirm
        expr: sum(increase(punctual_messages_total{result=~"none|refused"}[5m])) > 0
        for: 1m
        labels: {severity: page}
        annotations:
          summary: 'RabbitMQ did not confirm {{ $value | printf "%.0f" }} messages in five minutes.'
      - alert: DatabaseConnectionsRunOut
        expr: max(sum without (user) (punctual_database_connections)) > 0.8 * max(punctual_database_connections_max)
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $value }} connections are open: four fifths of PostgreSQL's limit."
      - alert: ChoreFails
        # the chores of the second line run once an hour
        expr: >-
          sum by (chore) (increase(punctual_chore_failures_total[10m])) > 3
          or sum by (chore) (increase(punctual_chore_failures_total{chore=~"make_partitions|prune"}[6h])) > 3
        for: 1m
        labels: {severity: ticket}
        annotations:
          summary: 'Chore {{ $labels.chore }} fails again and again: {{ $value | printf "%.0f" }} times lately.'

# Tests for `promtool test rules`: when each alert fires, and when it does not.
rule_files: [rules.yml]
evaluation_interval: 15s

tests:
  - name: ErrorBudgetBurnsFast fires while many runs start late, and ends after five minutes without late runs
    interval: 1m
    input_series:
      - series: punctual_slo_missed_ratio{window="1h", instance="web1"}
        values: 0x9 0.02x30
      - series: punctual_slo_missed_ratio{window="1h", instance="web2"}
        values: 0x9 0.02x30
      - series: punctual_slo_missed_ratio{window="5m", instance="web1"}
        values: 0x9 0.3x9 0x20
      - series: punctual_slo_runs{window="1h", instance="web1"}
        values: 1000x40
    alert_rule_test:
      - {eval_time: 9m, alertname: ErrorBudgetBurnsFast, exp_alerts: []}
      - eval_time: 12m
        alertname: ErrorBudgetBurnsFast
        exp_alerts:
          - exp_labels: {severity: page}
            exp_annotations:
              summary: "2% of the runs of the last hour did not start within 10 s."
              description: >-
                Late runs have used 2% of the monthly error budget in one hour. Find the slow stage with `punctual
                stats`. If it is `fired`, a beat or PostgreSQL is slow. If it is `published`, RabbitMQ is slow. If it is
                `started`, add workers.
      - {eval_time: 25m, alertname: ErrorBudgetBurnsFast, exp_alerts: []}

  - name: ErrorBudgetBurnsFast does not fire for one late run if there were few runs
    interval: 1m
    input_series:
      - series: punctual_slo_missed_ratio{window="1h"}
        values: 0.1x20
      - series: punctual_slo_missed_ratio{window="5m"}
        values: 1x20
      - series: punctual_slo_runs{window="1h"}
        values: 10x20
    alert_rule_test:
      - {eval_time: 10m, alertname: ErrorBudgetBurnsFast, exp_alerts: []}

  - name: ErrorBudgetBurnsSlowly fires if a few runs start late for days
    interval: 1m
    input_series:
      - series: punctual_slo_missed_ratio{window="3d"}
        values: 0.0012x20
      - series: punctual_slo_missed_ratio{window="6h"}
        values: 0.007x20
      - series: punctual_slo_missed_ratio{window="30m"}
        values: 0.0005x20
      - series: punctual_slo_runs{window="3d"}
        values: 100000x20
      - series: punctual_slo_runs{window="6h"}
        values: 10000x20
    alert_rule_test:
      - {eval_time: 10m, alertname: ErrorBudgetBurns, exp_alerts: []}
      - eval_time: 10m
        alertname: ErrorBudgetBurnsSlowly
        exp_alerts:
          - exp_labels: {severity: ticket}
            exp_annotations:
              summary: "0.12% of the runs of three days did not start within 10 s."
              description: >-
                Late runs have used 10% of the monthly error budget in three days. Look for a daily burst with `punctual
                forecast`, and spread it out with `jitter`.

  - name: ErrorBudgetBurns fires if runs start late for hours
    interval: 1m
    input_series:
      - series: punctual_slo_missed_ratio{window="6h"}
        values: 0.007x20
      - series: punctual_slo_missed_ratio{window="30m"}
        values: 0.05x20
      - series: punctual_slo_runs{window="6h"}
        values: 10000x20
    alert_rule_test:
      - eval_time: 10m
        alertname: ErrorBudgetBurns
        exp_alerts:
          - exp_labels: {severity: page}
            exp_annotations:
              summary: "0.7% of the runs of the last six hours did not start within 10 s."
              description: >-
                Late runs have used 5% of the monthly error budget in six hours. Find the slow stage with `punctual
                stats`. If it is `fired`, a beat or PostgreSQL is slow. If it is `published`, RabbitMQ is slow. If it is
                `started`, add workers.

  - name: CanarySilent fires while a queue executes no canary, and ends with the next one
    interval: 15s
    input_series:
      - series: punctual_canary_silent{queue="default", instance="web1"}
        values: 0 0 0 0 0 1 1 1 0 0
      - series: punctual_canary_silent{queue="reports", instance="web1"}
        values: 0x10
    alert_rule_test:
      - {eval_time: 75s, alertname: CanarySilent, exp_alerts: []}
      - eval_time: 90s
        alertname: CanarySilent
        exp_alerts:
          - exp_labels: {severity: page, queue: default}
            exp_annotations:
              summary: "Queue default executes neither its canary nor other runs."
              description: >-
                A queue is not executing runs. Check that the queue exists, and that its worker is running and has free
                processes.
      - {eval_time: 120s, alertname: CanarySilent, exp_alerts: []}

  - name: alerts about beats that stop, and about the bucket and the tasks that wait for a beat
    interval: 15s
    input_series:
      - series: punctual_nodes{kind="beat", instance="web1"}
        values: 2x3 1x30 0x10
      - series: punctual_bucket_holders{bucket="3", instance="web1"}
        values: 1x3 0x40
      - series: punctual_bucket_holders{bucket="4", instance="web1"}
        values: 1x40
      - series: punctual_oldest_tick_seconds{instance="web1"}
        values: 0.2x3 30x40
      - series: punctual_tasks_overdue{instance="web1"}
        values: 0x3 7x40
    alert_rule_test:
      - {eval_time: 45s, alertname: BucketWithoutOwner, exp_alerts: []}
      - eval_time: 2m
        alertname: BucketWithoutOwner
        exp_alerts:
          - exp_labels: {severity: page, bucket: "3"}
            exp_annotations:
              summary: "No beat holds bucket 3: the overdue sweep fires its runs, 3 s late."
              description: >-
                A bucket of tasks has no beat. The beats find its due tasks in PostgreSQL instead, and fire them 3 s
                late. Check that the beats can reach Redis and have the same `PUNCTUAL_BUCKETS`.
      - eval_time: 2m
        alertname: BeatHangs
        exp_alerts:
          - exp_labels: {severity: page}
            exp_annotations:
              summary: "A beat has not ticked for 30s."
              description: >-
                A beat is blocked. Read the stack trace in its last log line. The usual cause is a slow database.
      - eval_time: 2m
        alertname: TasksOverdue
        exp_alerts:
          - exp_labels: {severity: page}
            exp_annotations:
              summary: "7 tasks have been due for over 3 s and are not fired."
              description: >-
                The beats are not firing tasks that are due. Check that the beats are running and can reach PostgreSQL,
                and read their logs.
      - {eval_time: 4m, alertname: OneBeatLeft, exp_alerts: []}
      - eval_time: 7m
        alertname: OneBeatLeft
        exp_alerts:
          - exp_labels: {severity: ticket}
            exp_annotations:
              summary: "Only one beat is running. If it fails, runs will be late."
              description: >-
                Only one beat is running, so there is no failover. Start a second beat.
      - {eval_time: 7m, alertname: NoBeat, exp_alerts: []}
      - eval_time: 10m
        alertname: NoBeat
        exp_alerts:
          - exp_labels: {severity: page}
            exp_annotations:
              summary: "No beat is running: no task is fired."
              description: >-
                No beat is running, so no task is fired. Start a beat. Each task's `catchup` policy determines what
                happens to its missed runs.

  - name: alert about a shard without workers
    interval: 15s
    input_series:
      - series: punctual_shard_workers{shard="0"}
        values: 2x20
      - series: punctual_shard_workers{shard="1"}
        values: 2x3 0x16
    alert_rule_test:
      - {eval_time: 60s, alertname: ShardWithoutWorkers, exp_alerts: []}
      - eval_time: 2m
        alertname: ShardWithoutWorkers
        exp_alerts:
          - exp_labels: {severity: page, shard: "1"}
            exp_annotations:
              summary: "Shard 1 has no worker: its runs do not start."
              description: >-
                A shard has no workers, so its runs do not start. Start a worker with that `PUNCTUAL_SHARD`.

  - name: alerts about a queue without workers, and about a web process that does not answer Prometheus
    interval: 15s
    input_series:
      - series: punctual_queue_waiting{queue="reports"}
        values: 4x20
      - series: punctual_queue_processes{queue="reports"}
        values: 2x3 0x16
      - series: punctual_queue_waiting{queue="default"}
        values: 4x20
      - series: punctual_queue_processes{queue="default"}
        values: 2x20
      - series: up{job="punctual-web", instance="web1:8000"}
        values: 1x3 0x16
    alert_rule_test:
      - {eval_time: 60s, alertname: QueueWithoutWorkers, exp_alerts: []}
      - eval_time: 2m
        alertname: QueueWithoutWorkers
        exp_alerts:
          - exp_labels: {severity: page, queue: reports}
            exp_annotations:
              summary: "4 runs wait on queue reports, which no worker consumes."
              description: >-
                Runs wait in a queue that has no workers. Start a worker for that queue with `-Q`, or change the task's
                queue.
      - eval_time: 4m
        alertname: ProcessNotScraped
        exp_alerts:
          - exp_labels: {severity: ticket, job: punctual-web, instance: "web1:8000"}
            exp_annotations:
              summary: "web1:8000 of punctual-web does not answer Prometheus."
              description: >-
                Prometheus cannot reach a process. Check that the process is running and that its port is open.

  - name: RetriesPileUp fires if many attempts fail, and RunsFail if many last attempts do
    interval: 1m
    input_series:
      - series: punctual_runs_total{state="succeeded", reason="", instance="worker1"}
        values: 0+60x40
      - series: punctual_runs_total{state="retrying", reason="error", instance="worker1"}
        values: 0x9 0+90x30
      - series: punctual_runs_total{state="failed", reason="error", instance="worker1"}
        values: 0x9 0+30x30
    alert_rule_test:
      - {eval_time: 9m, alertname: RetriesPileUp, exp_alerts: []}
      - {eval_time: 9m, alertname: RunsFail, exp_alerts: []}
      - eval_time: 35m
        alertname: RetriesPileUp
        exp_alerts:
          - exp_labels: {severity: ticket}
            exp_annotations:
              summary: "1.5 attempts per second will be retried: more than one for every two runs that end."
              description: >-
                Many attempts fail and are retried. Read the errors of the runs. A service that they call is probably
                failing.
      - eval_time: 35m
        alertname: RunsFail
        exp_alerts:
          - exp_labels: {severity: ticket}
            exp_annotations:
              summary: "500m runs per second fail after their last attempt: more than one in ten."
              description: >-
                Over 10% of runs fail, and over ten in 15 minutes. Read their errors. A service that they call is
                probably failing.

  - name: alerts about paused tasks, unreadable messages, and runs that stay pending
    interval: 15s
    input_series:
      - series: punctual_tasks_auto_paused
        values: 0x4 2x20
      - series: punctual_system_problems{subject="module"}
        values: 0x4 1x20
      - series: punctual_system_problems{subject="disk"}
        values: 0x24
      - series: punctual_queue_messages{queue="punctual.dead"}
        values: 0x4 5x20
      - series: punctual_queue_messages{queue="default"}
        values: 1000x24
      - series: punctual_oldest_run_seconds{state="pending"}
        values: 1x4 20x20
      - series: punctual_oldest_run_seconds{state="running"}
        values: 9000x24
    alert_rule_test:
      - {eval_time: 60s, alertname: PendingPilesUp, exp_alerts: []}
      - eval_time: 4m
        alertname: PendingPilesUp
        exp_alerts:
          - exp_labels: {severity: page}
            exp_annotations:
              summary: "A run was recorded 20s ago but has not been sent."
              description: >-
                Runs are not being sent to the broker. Check RabbitMQ. Its disk and memory alarms block publishers.
      - eval_time: 4m
        alertname: TasksAutoPaused
        exp_alerts:
          - exp_labels: {severity: ticket}
            exp_annotations:
              summary: "Punctual has paused 2 tasks that cannot be fired."
              description: >-
                Punctual has paused tasks because it cannot fire them. Look up the reason on the System page
                (`/cluster`), then fix and resume the tasks.
      - eval_time: 4m
        alertname: SystemProblem
        exp_alerts:
          - exp_labels: {severity: ticket, subject: module}
            exp_annotations:
              summary: "Punctual has an open incident about itself: module."
              description: >-
                An incident is about Punctual itself, such as a broken task module. Follow the advice on the overview of
                the web UI.
      - eval_time: 4m
        alertname: DeadLetters
        exp_alerts:
          - exp_labels: {severity: ticket}
            exp_annotations:
              summary: "5 unreadable messages are in the queue punctual.dead."
              description: >-
                The dead letter queue contains messages that no worker can read. Inspect `punctual.dead` in RabbitMQ,
                and purge it only if you need none of the messages. Once it holds 10,000 messages, workers discard
                further unreadable messages, except deferred calls.

  - name: alerts about an unavailable database or broker, too many connections, and failing chores
    interval: 15s
    input_series:
      - series: punctual_up{instance="web1"}
        values: 1x4 0x40
      - series: punctual_up{instance="web2"}
        values: 1x4 0x40
      - series: punctual_messages_total{result="none", instance="beat1"}
        values: 0x4 5x40
      - series: punctual_messages_total{result="confirmed", instance="beat1"}
        values: 0+100x44
      - series: punctual_database_connections{user="punctual_worker", instance="web1"}
        values: 70x44
      - series: punctual_database_connections{user="punctual_web", instance="web1"}
        values: 15x44
      - series: punctual_database_connections_max{instance="web1"}
        values: 100x44
      - series: punctual_chore_failures_total{chore="seal_audit", instance="beat1"}
        values: 0x4 0+1x40
    alert_rule_test:
      - {eval_time: 60s, alertname: DatabaseUnavailable, exp_alerts: []}
      - eval_time: 2m
        alertname: DatabaseUnavailable
        exp_alerts:
          - exp_labels: {severity: page}
            exp_annotations:
              summary: "No web process can connect to PostgreSQL."
              description: >-
                No web process can reach PostgreSQL, or one of the shards. `punctual_shard_up` is 0 for that shard.
                Repair PostgreSQL. You do not need to restart Punctual.
      - eval_time: 5m
        alertname: BrokerDoesNotConfirm
        exp_alerts:
          - exp_labels: {severity: page}
            exp_annotations:
              summary: "RabbitMQ did not confirm 5 messages in five minutes."
              description: >-
                RabbitMQ refuses messages, or does not confirm them. Check for a full disk, or a queue that has lost the
                majority of its nodes.
      - {eval_time: 4m, alertname: DatabaseConnectionsRunOut, exp_alerts: []}
      - eval_time: 6m
        alertname: DatabaseConnectionsRunOut
        exp_alerts:
          - exp_labels: {severity: ticket}
            exp_annotations:
              summary: "85 connections are open: four fifths of PostgreSQL's limit."
              description: >-
                Punctual's database uses 80% of `max_connections`. Other databases are not counted. Raise
                `max_connections`, or run fewer processes.
      - eval_time: 10m
        alertname: ChoreFails
        exp_alerts:
          - exp_labels: {severity: ticket, chore: seal_audit}
            exp_annotations:
              summary: "Chore seal_audit fails again and again: 35 times lately."
              description: >-
                One of the beats' background jobs keeps failing. Read the beats' logs.

  - name: ChoreFails fires for a chore that fails each hour, but not for one that failed once
    interval: 10m
    input_series:
      - series: punctual_chore_failures_total{chore="make_partitions"}
        values: 0x5 1x5 2x5 3x5 4x5 5x5 6x5
      - series: punctual_chore_failures_total{chore="prune"}
        values: 0x5 3x50
    alert_rule_test:
      - {eval_time: 2h, alertname: ChoreFails, exp_alerts: []}
      - eval_time: 6h10m
        alertname: ChoreFails
        exp_alerts:
          - exp_labels: {severity: ticket, chore: make_partitions}
            exp_annotations:
              summary: "Chore make_partitions fails again and again: 6 times lately."
              description: >-
                One of the beats' background jobs keeps failing. Read the beats' logs.

  - name: NoWeb fires if no web process is scraped, although other processes are
    interval: 15s
    input_series:
      - series: punctual_up
        values: 1x20 stale
      - series: punctual_beat_buckets
        values: 16x60
    alert_rule_test:
      - {eval_time: 5m, alertname: NoWeb, exp_alerts: []}
      - eval_time: 7m
        alertname: NoWeb
        exp_alerts:
          - exp_labels: {severity: page}
            exp_annotations: &no-web
              summary: "No web process answers Prometheus: the API is down, and most other alerts cannot fire."
              description: >-
                Prometheus cannot scrape any web process, so most other alerts cannot fire. Start a web process, and
                read its logs. If you have removed or relabelled the installation, silence the alert for an hour.

  - name: NoWeb fires beside a healthy installation, for an hour if all targets are gone, and otherwise without end
    interval: 1m
    input_series:
      - series: punctual_up{namespace="staging"}
        values: 1x80
      - series: punctual_up{namespace="removed"}
        values: 1x5 stale
      - series: up{namespace="production", job="punctual-web"}
        values: 0x80
    alert_rule_test:
      - eval_time: 10m
        alertname: NoWeb
        exp_alerts:
          - {exp_labels: {severity: page, namespace: production}, exp_annotations: *no-web}
          - {exp_labels: {severity: page, namespace: removed}, exp_annotations: *no-web}
      - eval_time: 70m
        alertname: NoWeb
        exp_alerts:
          - {exp_labels: {severity: page, namespace: production}, exp_annotations: *no-web}

  - name: NoWeb does not fire for a new installation label, a broker's exporter, or workers in another namespace
    interval: 1m
    input_series:
      - series: punctual_up{namespace="production"}
        values: 1x5 stale
      - series: punctual_up{namespace="production", installation="shop"}
        values: _x6 1x10
      - series: up{namespace="brokers", job="punctual-rabbitmq"}
        values: 1x15
      - series: up{namespace="reports", job="punctual-worker"}
        values: 1x15
    alert_rule_test:
      - {eval_time: 10m, alertname: NoWeb, exp_alerts: []}

# Alerts. Each `description` gives the meaning and the remedy. `script/docs generate` copies it to
# docs/reference/alerts.md, and rules_test.yml repeats it, because promtool compares all annotations.
#
# The promise: 99.9 % of all runs start within 10 s of their slot. So the error budget of a month is 0.1 % of its runs.
# The first alerts measure its burn rate. A rate of 14.4 uses 2 % of the budget in an hour, 6 uses 5 % in six hours, and
# 1 uses 10 % in three days. A second, shorter window ends the alert soon after the problem. A single late run does not
# raise an alert.
#
# Each rule keeps installations apart by two target labels, which may be absent: `namespace`, and `installation` for the
# Helm releases of one namespace.
groups:
  - name: promise
    rules:
      - alert: ErrorBudgetBurnsFast
        expr: |-
          max by (namespace, installation) (punctual_slo_missed_ratio{window="1h"}) > 14.4 * 0.001
          and max by (namespace, installation) (punctual_slo_missed_ratio{window="5m"}) > 14.4 * 0.001
          and max by (namespace, installation) (
            punctual_slo_missed_ratio{window="1h"} * punctual_slo_runs{window="1h"}
          ) > 1.5
        labels: {severity: page}
        annotations:
          summary: "{{ $value | humanizePercentage }} of the runs of the last hour did not start within 10 s."
          description: >-
            Late runs have used 2% of the monthly error budget in one hour. Find the slow stage with `punctual stats`.
            If it is `fired`, a beat or PostgreSQL is slow. If it is `published`, RabbitMQ is slow. If it is `started`,
            add workers.
      - alert: ErrorBudgetBurns
        expr: |-
          max by (namespace, installation) (punctual_slo_missed_ratio{window="6h"}) > 6 * 0.001
          and max by (namespace, installation) (punctual_slo_missed_ratio{window="30m"}) > 6 * 0.001
          and max by (namespace, installation) (
            punctual_slo_missed_ratio{window="6h"} * punctual_slo_runs{window="6h"}
          ) > 1.5
        labels: {severity: page}
        annotations:
          summary: "{{ $value | humanizePercentage }} of the runs of the last six hours did not start within 10 s."
          description: >-
            Late runs have used 5% of the monthly error budget in six hours. Find the slow stage with `punctual stats`.
            If it is `fired`, a beat or PostgreSQL is slow. If it is `published`, RabbitMQ is slow. If it is `started`,
            add workers.
      - alert: ErrorBudgetBurnsSlowly
        expr: |-
          max by (namespace, installation) (punctual_slo_missed_ratio{window="3d"}) > 0.001
          and max by (namespace, installation) (punctual_slo_missed_ratio{window="6h"}) > 0.001
          and max by (namespace, installation) (
            punctual_slo_missed_ratio{window="3d"} * punctual_slo_runs{window="3d"}
          ) > 1.5
        labels: {severity: ticket}
        annotations:
          summary: "{{ $value | humanizePercentage }} of the runs of three days did not start within 10 s."
          description: >-
            Late runs have used 10% of the monthly error budget in three days. Look for a daily burst with `punctual
            forecast`, and spread it out with `jitter`.
      - alert: CanarySilent
        expr: max by (namespace, installation, queue) (punctual_canary_silent) > 0
        for: 15s
        labels: {severity: page}
        annotations:
          summary: "Queue {{ $labels.queue }} executes neither its canary nor other runs."
          description: >-
            A queue is not executing runs. Check that the queue exists, and that its worker is running and has free
            processes.
      - alert: TasksOverdue
        expr: max by (namespace, installation) (punctual_tasks_overdue) > 0
        for: 30s
        labels: {severity: page}
        annotations:
          summary: "{{ $value }} tasks have been due for over 3 s and are not fired."
          description: >-
            The beats are not firing tasks that are due. Check that the beats are running and can reach PostgreSQL, and
            read their logs.

  - name: processes
    rules:
      # most other alerts use the metrics of web and cannot fire without them
      - alert: NoWeb
        # `absent` cannot name an installation, so a target or a sample of the last hour shows that one exists. The
        # inner `unless` ignores the old series of an installation that has only gained its `installation` label.
        expr: |-
          (
            group by (namespace, installation) (up{job=~"punctual-(web|beat)"})
            or group by (namespace, installation) (last_over_time(punctual_up[1h]))
            unless group by (namespace) (punctual_up)
          )
          unless group by (namespace, installation) (punctual_up)
          or on () absent(punctual_up)
        for: 1m
        labels: {severity: page}
        annotations:
          summary: "No web process answers Prometheus: the API is down, and most other alerts cannot fire."
          description: >-
            Prometheus cannot scrape any web process, so most other alerts cannot fire. Start a web process, and read
            its logs. If you have removed or relabelled the installation, silence the alert for an hour.
      - alert: NoBeat
        expr: max by (namespace, installation) (punctual_nodes{kind="beat"}) == 0
        for: 15s
        labels: {severity: page}
        annotations:
          summary: "No beat is running: no task is fired."
          description: >-
            No beat is running, so no task is fired. Start a beat. Each task's `catchup` policy determines what happens
            to its missed runs.
      - alert: OneBeatLeft
        expr: max by (namespace, installation) (punctual_nodes{kind="beat"}) == 1
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: "Only one beat is running. If it fails, runs will be late."
          description: >-
            Only one beat is running, so there is no failover. Start a second beat.
      - alert: BucketWithoutOwner
        expr: max by (namespace, installation, bucket) (punctual_bucket_holders) == 0
        for: 30s
        labels: {severity: page}
        annotations:
          summary: "No beat holds bucket {{ $labels.bucket }}: the overdue sweep fires its runs, 3 s late."
          description: >-
            A bucket of tasks has no beat. The beats find its due tasks in PostgreSQL instead, and fire them 3 s late.
            Check that the beats can reach Redis and have the same `PUNCTUAL_BUCKETS`.
      - alert: BeatHangs
        expr: max by (namespace, installation) (punctual_oldest_tick_seconds) > 10
        for: 15s
        labels: {severity: page}
        annotations:
          summary: "A beat has not ticked for {{ $value | humanizeDuration }}."
          description: >-
            A beat is blocked. Read the stack trace in its last log line. The usual cause is a slow database.
      - alert: QueueWithoutWorkers
        expr: >-
          max by (namespace, installation, queue) (punctual_queue_waiting) > 0
          and max by (namespace, installation, queue) (punctual_queue_processes) == 0
        for: 30s
        labels: {severity: page}
        annotations:
          summary: "{{ $value }} runs wait on queue {{ $labels.queue }}, which no worker consumes."
          description: >-
            Runs wait in a queue that has no workers. Start a worker for that queue with `-Q`, or change the task's
            queue.
      # the metrics of queues add up all shards, so the workers of another shard hide this case
      - alert: ShardWithoutWorkers
        expr: max by (namespace, installation, shard) (punctual_shard_workers) == 0
        for: 30s
        labels: {severity: page}
        annotations:
          summary: "Shard {{ $labels.shard }} has no worker: its runs do not start."
          description: >-
            A shard has no workers, so its runs do not start. Start a worker with that `PUNCTUAL_SHARD`.
      - alert: ProcessNotScraped
        expr: up{job=~"punctual-.*"} == 0
        for: 2m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.instance }} of {{ $labels.job }} does not answer Prometheus."
          description: >-
            Prometheus cannot reach a process. Check that the process is running and that its port is open.

  - name: runs
    rules:
      - alert: PendingPilesUp
        # the maximum, because a run does not count for a second after each attempt to send it
        expr: max by (namespace, installation) (max_over_time(punctual_oldest_run_seconds{state="pending"}[45s])) > 10
        for: 30s
        labels: {severity: page}
        annotations:
          summary: "A run was recorded {{ $value | humanizeDuration }} ago but has not been sent."
          description: >-
            Runs are not being sent to the broker. Check RabbitMQ. Its disk and memory alarms block publishers.
      - alert: RetriesPileUp
        expr: >-
          sum by (namespace, installation) (rate(punctual_runs_total{state="retrying"}[10m]))
          > 0.5 * sum by (namespace, installation) (rate(punctual_runs_total{state=~"succeeded|failed"}[10m]))
          and sum by (namespace, installation) (increase(punctual_runs_total{state="retrying"}[10m])) > 20
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $value | humanize }} attempts per second will be retried: more than one for every two runs that end."
          description: >-
            Many attempts fail and are retried. Read the errors of the runs. A service that they call is probably
            failing.
      - alert: RunsFail
        expr: >-
          sum by (namespace, installation) (rate(punctual_runs_total{state="failed"}[15m]))
          > 0.1 * sum by (namespace, installation) (rate(punctual_runs_total{state=~"succeeded|failed"}[15m]))
          and sum by (namespace, installation) (increase(punctual_runs_total{state="failed"}[15m])) > 10
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $value | humanize }} runs per second fail after their last attempt: more than one in ten."
          description: >-
            Over 10% of runs fail, and over ten in 15 minutes. Read their errors. A service that they call is probably
            failing.
      - alert: TasksAutoPaused
        expr: max by (namespace, installation) (punctual_tasks_auto_paused) > 0
        for: 1m
        labels: {severity: ticket}
        annotations:
          summary: "Punctual has paused {{ $value }} tasks that cannot be fired."
          description: >-
            Punctual has paused tasks because it cannot fire them. Look up the reason on the System page (`/cluster`),
            then fix and resume the tasks.
      - alert: SystemProblem
        expr: max by (namespace, installation, subject) (punctual_system_problems) > 0
        for: 1m
        labels: {severity: ticket}
        annotations:
          summary: "Punctual has an open incident about itself: {{ $labels.subject }}."
          description: >-
            An incident is about Punctual itself, such as a broken task module. Follow the advice on the overview of the
            web UI.
      - alert: DeadLetters
        expr: max by (namespace, installation) (punctual_queue_messages{queue="punctual.dead"}) > 0
        for: 1m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $value }} unreadable messages are in the queue punctual.dead."
          description: >-
            The dead letter queue contains messages that no worker can read. Inspect `punctual.dead` in RabbitMQ, and
            purge it only if you need none of the messages. Once it holds 10,000 messages, workers discard further
            unreadable messages, except deferred calls.

  - name: stores
    rules:
      - alert: DatabaseUnavailable
        expr: max by (namespace, installation) (punctual_up) == 0
        for: 15s
        labels: {severity: page}
        annotations:
          summary: "No web process can connect to PostgreSQL."
          description: >-
            No web process can reach PostgreSQL, or one of the shards. `punctual_shard_up` is 0 for that shard. Repair
            PostgreSQL. You do not need to restart Punctual.
      - alert: BrokerDoesNotConfirm
        expr: sum by (namespace, installation) (increase(punctual_messages_total{result=~"none|refused"}[5m])) > 0
        for: 1m
        labels: {severity: page}
        annotations:
          summary: 'RabbitMQ did not confirm {{ $value | printf "%.0f" }} messages in five minutes.'
          description: >-
            RabbitMQ refuses messages, or does not confirm them. Check for a full disk, or a queue that has lost the
            majority of its nodes.
      - alert: DatabaseConnectionsRunOut
        expr: >-
          max by (namespace, installation) (sum without (user) (punctual_database_connections))
          > 0.8 * max by (namespace, installation) (punctual_database_connections_max)
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $value }} connections are open: four fifths of PostgreSQL's limit."
          description: >-
            Punctual's database uses 80% of `max_connections`. Other databases are not counted. Raise `max_connections`,
            or run fewer processes.
      - alert: ChoreFails
        # the chores of the second line run once an hour
        expr: |-
          sum by (namespace, installation, chore) (increase(punctual_chore_failures_total[10m])) > 3
          or sum by (namespace, installation, chore) (
            increase(punctual_chore_failures_total{chore=~"make_partitions|prune"}[6h])
          ) > 3
        for: 1m
        labels: {severity: ticket}
        annotations:
          summary: 'Chore {{ $labels.chore }} fails again and again: {{ $value | printf "%.0f" }} times lately.'
          description: >-
            One of the beats' background jobs keeps failing. Read the beats' logs.

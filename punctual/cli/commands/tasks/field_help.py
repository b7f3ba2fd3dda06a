"""The help for the fields of a task. `script/docs generate` writes it from app/schemas/tasks.py."""

# fmt: off
FIELD_HELP = {
    "name":
        "A name that no other active or paused task has. Commands accept it instead of the ID. By"
        " default, it is generated from the target and the ID.",
    "description":
        "Free text, such as a link to a runbook. The web UI and notifications show it.",
    "labels":
        "Up to 32 key-value pairs. Lists, bulk actions and restricted keys select tasks by label.",
    "target":
        "The name of the function to call, such as `http.request` or the name of a Celery task.",
    "args":
        "Positional arguments for the target.",
    "kwargs":
        "Keyword arguments for the target. Together with `args`, they may have 32 KiB of JSON.",
    "queue":
        "The queue for the runs. A worker must read it. For a target of another app, the default "
        "is that app's queue. New tasks have `default`.",
    "priority":
        "In a backlog, runs with higher numbers start first; 9 is the highest. In the queue of "
        "another Celery app, its broker decides the order. New tasks have `5`.",
    "schedule":
        "When the task is due: now, once, at an interval, by a cron expression, by a recurrence "
        "rule, after another task, or only manually.",
    "starts_at":
        "No run is scheduled before this time.",
    "ends_at":
        "No run is scheduled after this time. The task is then completed.",
    "max_runs":
        "Complete the task after this many scheduled runs.",
    "jitter":
        "Delay each run by up to this time, to spread tasks that are due together.",
    "overlap":
        "What happens if a run is due while an earlier run of the task has not finished. New "
        "tasks have `skip`.",
    "catchup":
        "What happens to missed runs, for example after downtime.",
    "retry":
        "How failed attempts are retried.",
    "timeout":
        "Punctual stops an attempt after this time, and the attempt fails. A new task has 300 s, "
        "or its function's `soft_time_limit` or `time_limit` if that is longer.",
    "expires":
        "Skip a run that has not started this long after its scheduled time. Without it, a run "
        "starts however late it is.",
    "message_headers":
        "Headers of the task's Celery message, such as the name of a tenant: up to 8 KiB of JSON."
        " Secrets are masked, as in arguments.",
    "message_priority":
        "For a task of another Celery app: the `priority` that you would give to `apply_async`. "
        "On Redis 0 is the highest, on RabbitMQ the lowest. Without it, the task's `priority` "
        "applies on RabbitMQ.",
    "sent_by":
        "Who sends the Celery message of each run. New tasks have `punctual`.",
    "pause_after_failures":
        "Pause the task after this many failed runs in a row. Changing or resuming the task "
        "resets the count.",
    "notify":
        "Which incidents are notified, and to whom. null, or an object without a contact, uses "
        "the contacts from the settings.",
    "limit":
        "The name of a concurrency or rate limit for the task's runs.",
}

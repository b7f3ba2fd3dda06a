"""The help for the fields of a task. `script/docs generate` writes it from app/schemas/tasks.py."""

# fmt: off
FIELD_HELP = {
    "name":
        "A name that no other active or paused task has. Commands accept it instead of the ID. "
        "Without one, Punctual forms it from the target and the ID.",
    "description":
        "A text for people, such as a link to a runbook. Pages and notifications show it.",
    "labels":
        "Up to 32 pairs of key and value, by which lists, bulk actions and restricted keys select"
        " tasks.",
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
        "rule, or after another task.",
    "starts_at":
        "No slot before this time is used.",
    "ends_at":
        "No slot after this time is used. Then the task is completed.",
    "max_runs":
        "Complete the task after this many scheduled runs.",
    "jitter":
        "Delay each slot by up to this time, to spread tasks that are due together.",
    "overlap":
        "What happens to a slot that comes while an earlier run of the task has not ended. New "
        "tasks have `skip`.",
    "catchup":
        "What happens to slots that were missed, for example while no beat was running.",
    "retry":
        "How often and when a failed attempt is repeated. By default, a run has one attempt.",
    "timeout":
        "Punctual stops an attempt after this time, and the attempt fails. It replaces Celery's "
        "`time_limit` and `soft_time_limit`. New tasks have 300 s.",
    "expires":
        "Skip a run that has not started this long after its slot. Without it, a run starts "
        "however late it is.",
    "message_headers":
        "Headers of the task's Celery message, such as the name of a tenant: up to 8 KiB of JSON."
        " Values with the names of secrets are masked, as in arguments.",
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
        "The name of a limit, which restricts how many runs execute at once or start per second.",
}

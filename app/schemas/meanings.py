"""The meaning of each value of the fields with fixed values, for the OpenAPI document and the manual."""

KEY = "x-enumDescriptions"
"""The key for such a dictionary in the metadata of a field."""

OVERLAP = {
    "allow": "Both runs execute at the same time.",
    "skip": "The new run is skipped. By default, it waits behind other work: a manual retry, other arguments or"
    " another upstream result.",
    "queue": "The new run waits until the earlier one has ended. Only one run waits; later runs are skipped.",
    "cancel": "The earlier run is cancelled, and the new one starts when it has ended.",
}

CATCHUP = {
    "latest": "Only the latest missed run starts. Its `missed` field counts the others.",
    "all": "Up to 100 missed runs start, oldest first. Later runs wait until the task has caught up.",
    "none": "All missed runs are skipped.",
}

SENT_BY = {
    "punctual": "Punctual builds the message and sends it.",
    "app": "A connected app sends the call with the task's own `apply_async`, as `celery beat` does.",
}

TASK_STATE = {
    "active": "It runs on its schedule.",
    "paused": "It is not scheduled until somebody resumes it, or until `resumes_at`. A disabled task is paused too.",
    "completed": "Its schedule has ended. A new schedule with future times makes it active again.",
    "deleted": "It is hidden, and can be restored until the retention period has passed.",
}

DISABLED_REASON = {
    "app": "Its entry in the app is disabled, has ended or was deleted.",
    "rejected": "Its entry in the app cannot be synced.",
    "released": "The app's own scheduler sends its calls.",
    "import": "Its entry was disabled at the last import.",
    "apply": "Its task file has `state: paused`.",
}

HEALTH = {
    "failing": "Its last run failed.",
    "late": "Its last run started late or was missed, or a run exceeds `notify.slow_after`.",
    "healthy": "It has no open incident. It may still have `obstacles`.",
    "paused": "It is paused.",
    "finished": "Its schedule has ended, and its last run did not fail within the last day.",
}

RUN_STATE = {
    "pending": "The run is recorded, but not sent to the broker yet. `waits_for` shows if it is held on purpose.",
    "queued": "It waits for a worker, on the broker or in a backlog.",
    "running": "A worker executes it.",
    "retrying": "An attempt has failed, and the next one is due at `retry_at`.",
    "succeeded": "The target has returned before any timeout or cancellation.",
    "failed": "Its last attempt has failed. You can retry it manually.",
    "cancelled": "It was stopped, or removed from the queue, before it could end by itself.",
    "skipped": "The run was not executed, or had nothing to do. `reason` has the cause.",
}

REASON = {
    "error": "Failed: the target raised an exception. `error` has it.",
    "timeout": "Failed: the attempt took longer than the task's `timeout`.",
    "lost": "Failed: the worker or its process died or stopped sending heartbeats, or another app sent no result.",
    "rejected": "Failed: a worker received the run, but could not execute it. `error` has the cause.",
    "busy": "Failed: the receiver asked for a pause. The run is repeated, and fails only after 100 attempts.",
    "by_user": "Cancelled: a person or a program cancelled the run. Skipped: `skipped_by` skipped it in advance.",
    "overlap": "Skipped, because an earlier run was still open, or because the task's app sent no call. With"
    " `overlap: cancel`, cancelled for a later run.",
    "task_deleted": "Cancelled: its task was deleted while the run waited.",
    "missed": "Skipped: the run was not created or executed in time, and `catchup` did not keep it.",
    "paused": "Skipped: the task was paused at the scheduled time. One skipped run represents the whole "
    "pause. Cancelled: the app has rolled back to its own beat, which sends the call instead.",
    "expired": "Skipped: the run had not started by `expires_at`.",
    "nothing_to_do": "Skipped: the target was executed, and found nothing to do. `result` has its message.",
}

WAIT = {
    "run": "An earlier run of its task must end first.",
    "limit": "Its limit has no free capacity.",
    "resume": "`punctual restore --hold` holds it until its task is resumed.",
}

TRIGGER = {
    "schedule": "The task became due, or its upstream run finished.",
    "manual": "Somebody started it manually.",
    "backfill": "It was started for a scheduled time in the past.",
}

INCIDENT_KIND = {
    "failed": "A run failed with no attempt left.",
    "late": "A run had not started 10 s after its scheduled time, or has exceeded `notify.slow_after`.",
    "missed": "A scheduled time passed without a run, or the run expired.",
    "paused": "Punctual paused the task.",
}

ROLE = {
    "viewer": "Reads tasks and runs, with the secrets in their arguments masked.",
    "operator": "Also runs, pauses, resumes, backfills, cancels and retries, but only with the stored arguments.",
    "editor": "Also creates, changes and deletes tasks, and so can call every target of your workers. Edits calendars"
    " unless the key is restricted.",
    "admin": "Also manages keys and limits, and reads the audit log.",
}

"""Convert the rows that earlier releases stored in other forms, so that the code reads only today's.

The sentences here are copies of those in the stored rows. Each batch commits, and each step can be repeated.

Revision ID: 0152
"""

# ruff: noqa: S608 - the statements consist of constants

import json
from collections.abc import Iterator, Sequence
from typing import Any

from alembic import op

revision = "0152"
down_revision = "0151"
branch_labels = None
depends_on = None

BATCH = 500

SLOW_NOTE = "A run takes longer than notify.slow_after."

CAUSES = {"Schedulers were late": "Beats were late", "No scheduler was running": "No beat was running"}

# The first two cases precede the stored value, because a process of 0.8.0 may have changed the row last.
SUBJECT = f"""CASE
    WHEN kind = 'failed' AND note IS NULL THEN 'failed_run'
    WHEN note = '{SLOW_NOTE}' THEN 'slow_run'
    WHEN subject IS NOT NULL THEN subject
    WHEN kind = 'failed' THEN 'failed_call'
    WHEN note = 'Its previous run had not ended.' THEN 'held_run'
    WHEN kind = 'late' THEN 'late_run'
    WHEN kind = 'missed' THEN 'missed_run'
    WHEN NOT starts_with(task_name, 'punctual.') THEN 'paused_task'
    WHEN strpos(note, 'Tasks fire at the wrong time.') > 0 THEN 'disputed_clock'
    WHEN split_part(task_name, '.', 2) IN ('scheduler', 'entries') THEN 'source'
    WHEN split_part(task_name, '.', 2) IN ('broker', 'clock', 'disk', 'machine', 'module')
        THEN split_part(task_name, '.', 2)
    ELSE 'system_task'
END"""

FAILED_RUN = "FROM runs WHERE runs.id = incidents.run_id AND runs.state = 'failed'"

NOTIFY_DEFAULTS = """CAST('{
    "on": ["failed", "late", "missed", "paused"], "webhook": null, "email": [], "channels": [], "after_failures": 1
}' AS jsonb)"""

URL = """(
    SELECT coalesce(coalesce(runs.kwargs, tasks.kwargs) ->> 'url', coalesce(runs.args, tasks.args) ->> 0, '')
    FROM tasks WHERE tasks.id = runs.task_id
)"""

VERSION_OF_TASKS = """(
    SELECT max(calendar_version) FROM tasks WHERE calendar_name = calendars.name AND state IN ('active', 'paused')
)"""

IS_OPEN = "finished_at IS NULL"

# Each is a table, the condition of its old rows, and their new values.
CONVERSIONS = (
    # The note of a failed Celery call may hide the failed run that has opened the incident.
    (
        "incidents",
        (
            "subject IS NULL AND kind = 'failed' AND note IS NOT NULL AND closed_at IS NULL"
            f" AND EXISTS (SELECT {FAILED_RUN})"
        ),
        f"subject = 'failed_run', run_failed_at = (SELECT max(finished_at) {FAILED_RUN})",
    ),
    ("incidents", f"subject IS DISTINCT FROM {SUBJECT}", f"subject = {SUBJECT}"),
    *(("incidents", f"cause = '{old}'", f"cause = '{new}'") for old, new in CAUSES.items()),
    (
        "runs",
        f"{IS_OPEN} AND respects_overlap IS NOT NULL AND retried_at IS NULL",
        "retried_at = (SELECT max(at) FROM audit WHERE subject_id = CAST(runs.id AS text) AND action = 'retry')",
    ),
    # 0.2.0 had no leases, and `heartbeat_at` was the last sign of life.
    ("runs", f"{IS_OPEN} AND state = 'running' AND lease_until IS NULL", "lease_until = heartbeat_at + interval '3 s'"),
    # An attempt that waits for its next message in an app has a long lease, and must have no time limit.
    (
        "runs",
        f"{IS_OPEN} AND time_limit IS NOT NULL AND heartbeat_at IS NOT NULL AND lease_until > now() + interval '2 min'",
        "time_limit = NULL",
    ),
    (
        "runs",
        f"{IS_OPEN} AND target = 'http.request' AND coalesce(overflow, '') = ''",
        f"overflow = left('host ' || lower(split_part(translate({URL}, '?#', '//'), '/', 3)), 260)",
    ),
    # An empty object had the effect of null.
    ("tasks", "notify = '{}'", "notify = NULL"),
    (
        "tasks",
        (
            "jsonb_typeof(notify) = 'object'"
            " AND NOT notify ?& ARRAY['on', 'webhook', 'email', 'channels', 'after_failures']"
        ),
        f"notify = {NOTIFY_DEFAULTS} || notify",
    ),
    # A resume has cleared the note of a maintenance, but not this column.
    ("tasks", "maintenance IS NOT NULL AND note IS NULL", "maintenance = NULL"),
    # The old date makes a beat compute the holidays again, now with the regional ones.
    (
        "calendars",
        "holidays IS NOT NULL AND NOT public_days ? 'regions'",
        """public_days = public_days || '{"regions": {}}', renewed_at = '2000-01-01Z'""",
    ),
    # A shard's copy was replaced by an older version, which left its tasks ahead of it.
    (
        "calendars",
        f"changed_at < {VERSION_OF_TASKS} AND EXISTS (SELECT FROM shard_membership WHERE number > 0)",
        f"changed_at = {VERSION_OF_TASKS}",
    ),
    # Other values in these columns show that 0.6.0 has stored the obstacles, so all tasks need a new check.
    (
        "survey",
        """(offers, stale_queues, checked_name) <> ('{}', '["*"]', '')""",
        "known_offers = '{}', offers = DEFAULT, stale_queues = DEFAULT, checked_name = DEFAULT",
    ),
)

KEYS = {"calendars": "name"}

DELETE_NO_WORKER = f"""
    WITH batch AS (SELECT task_id FROM obstacles WHERE kind = 'no_worker' LIMIT {BATCH})
    DELETE FROM obstacles USING batch WHERE obstacles.task_id = batch.task_id AND kind = 'no_worker'
"""

SENDS = "target IN ('punctual.webhook', 'punctual.email', 'punctual.channel')"

# The two alternatives have indexes.
IS_DELIVERY = f"{SENDS} AND ({IS_OPEN} OR task_id = ANY (ARRAY(SELECT id FROM tasks WHERE {SENDS})))"


def upgrade() -> None:
    # Only beats of 0.9.0 read these columns. The next release can drop them.
    op.execute("""
        ALTER TABLE survey ALTER offers SET DEFAULT '{}', ALTER stale_queues SET DEFAULT '["*"]',
            ALTER checked_name SET DEFAULT ''
    """)
    with op.get_context().autocommit_block():
        for table, condition, values in CONVERSIONS:
            _update(table, condition, values)
        while _execute(DELETE_NO_WORKER).rowcount:
            pass
        _move_hidden_bodies()
        _complete_notices()


def _execute(statement: str, *parameters: Any) -> Any:
    return op.get_bind().exec_driver_sql(statement, parameters)


def _batches(table: str, key: str, condition: str) -> Iterator[Sequence[Any]]:
    """Yield the keys of the matching rows. The search locks nothing, and reads the table only once."""
    keys = _execute(f"SELECT {key} FROM {table} WHERE {condition} ORDER BY 1").scalars().all()
    for start in range(0, len(keys), BATCH):
        yield keys[start : start + BATCH]


def _update(table: str, condition: str, values: str) -> None:
    """Check the condition again after the lock, because a running process may have changed the row meanwhile."""
    key = KEYS.get(table, "id")
    statement = f"""
        WITH batch AS (SELECT {key} AS old_key FROM {table} WHERE {key} = ANY (%s) ORDER BY 1 FOR UPDATE)
        UPDATE {table} SET {values} FROM batch WHERE {key} = old_key AND {condition}
    """
    for keys in _batches(table, key, condition):
        _execute(statement, keys)


def _move_hidden_bodies() -> None:
    """0.4.0 stored the hidden arguments of a deferred call beside its body. jsonb would reorder the call's headers."""
    for ids in _batches("tasks", "id", """strpos(call, '"hidden_body"') > 0"""):
        calls = {}
        for task_id, text in _execute("SELECT id, call FROM tasks WHERE id = ANY (%s) AND call IS NOT NULL", ids):
            call = json.loads(text)
            call["body"] = call.pop("hidden_body", call["body"])
            calls[task_id] = json.dumps(call)
        _store("tasks", "call", "text", calls, "call IS NOT NULL")


def _complete_notices() -> None:
    """A delivery stores its notification, and may be retried for over a day."""
    for ids in _batches("runs", "id", f"{IS_DELIVERY} AND state <> 'succeeded' AND kwargs -> 'notice' ? 'incidents'"):
        changed = {}
        for run_id, kwargs in _execute("SELECT id, kwargs FROM runs WHERE id = ANY (%s)", ids):
            incidents = [_complete(incident) for incident in kwargs["notice"]["incidents"]]
            if incidents != kwargs["notice"]["incidents"]:
                changed[run_id] = json.dumps(kwargs | {"notice": kwargs["notice"] | {"incidents": incidents}})
        _store("runs", "kwargs", "jsonb", changed, IS_DELIVERY)


def _complete(incident: dict[str, Any]) -> dict[str, Any]:
    added = {"subject": _subject_in_notice(incident), "description": "", "timezone": "UTC"}
    cause = incident.get("cause")
    return added | incident | {"cause": CAUSES.get(cause, cause)}


def _subject_in_notice(incident: dict[str, Any]) -> str:
    """Return the subject as far as the text of a notification depends on it."""
    kind, why = incident["kind"], incident["why"] or ""
    if kind == "paused":
        return "system_task" if incident["task_name"].startswith("punctual.") else "paused_task"
    if kind == "late" and why == SLOW_NOTE:
        return "slow_run"
    if kind == "failed" and why.startswith("The Celery call "):
        return "failed_call"
    return f"{kind}_run"


def _store(table: str, column: str, type_: str, texts: dict[Any, str], condition: str) -> None:
    statement = f"""
        WITH batch AS (SELECT * FROM unnest(CAST(%s AS uuid[]), CAST(%s AS text[])) AS batch (old_key, content))
        UPDATE {table} SET {column} = CAST(content AS {type_}) FROM batch WHERE id = old_key AND {condition}
    """
    _execute(statement, list(texts), list(texts.values()))


def downgrade() -> None:
    raise NotImplementedError("Restore a backup instead.")

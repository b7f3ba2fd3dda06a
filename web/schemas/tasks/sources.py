"""Schemas of `/sources`, with which `punctual.celery.Scheduler` copies the schedule of an app."""

from typing import Any

from marshmallow import fields, validate

from app.schemas import Schema
from app.schemas.fields import Boolean, Integer, Seconds, ShortDict, ShortList, Text, Time, VisibleText
from app.schemas.schema import RowSchema
from web.schemas.common import MAX_BULK_BODY

MAX_ENTRIES = 200
"""Entries of each kind in one request. Their tasks are locked until it ends."""

MAX_AGE = 10**9
MAX_COUNT = 2**53


def _about(description: str) -> dict[str, Any]:
    return {"metadata": {"description": description}}


def _keys(description: str) -> ShortList:
    return ShortList(Text(1, 255), load_default=list, validate=validate.Length(max=MAX_ENTRIES), **_about(description))


def _by_key(values: fields.Field[Any], description: str) -> ShortDict:
    limit = validate.Length(max=MAX_ENTRIES)
    return ShortDict(keys=Text(1, 255), values=values, load_default=dict, validate=limit, **_about(description))


def _scheduler() -> VisibleText:
    description = "The class that reads its schedule. Without it, the source counts as that of its schedule."
    return VisibleText(255, allow_none=True, load_default=None, **_about(description))


def _other_entries() -> fields.List[str]:
    description = (
        "null, unless the source may hold the schedule of another class. Then the request has no effect, and these are"
        " the names of some entries of that schedule."
    )
    return fields.List(fields.String(), allow_none=True, **_about(description))


class SourceNameSchema(Schema):
    """The name of a source."""

    name = Text(1, 100, pattern=r"^[\w.\-]+$", error_messages={"pattern": "Use only letters, digits and _ . -"})


class LeaseRequestSchema(Schema):
    """A process that asks for the lease of a source."""

    process = VisibleText(255, required=True, **_about("Its name, which differs after each start."))
    is_leaving = Boolean(load_default=False, **_about("End its lease now."))
    checks_broker = Boolean(load_default=False, **_about("Grant it only after its inquiry over Punctual's broker."))
    scheduler = _scheduler()
    takes_over = Boolean(load_default=False, **_about("The source holds its schedule, even if the class differs."))


class LeaseSchema(Schema):
    """The holder of a lease."""

    holder = fields.String(allow_none=True, **_about("The process that may sync. null: the app's own scheduler runs."))
    released_at = Time(
        allow_none=True, **_about("Until when the app's own scheduler has sent calls, until a process syncs again.")
    )
    needs_inquiry = fields.Boolean(**_about("Whether that inquiry has not arrived yet. The holder is then null."))
    other_entries = _other_entries()


class SourceEntrySchema(Schema):
    """A new or changed entry."""

    key = Text(1, 255, required=True, **_about("Identifies the entry, even if it is renamed."))
    previous_key = Text(1, 255, **_about("Its key before a renaming that has changed the key."))
    name = Text(1, 200, required=True, **_about("The name of its task."))
    target = Text(0, 255, required=True, **_about("The target of its task."))
    task = fields.Dict(required=True, allow_none=True, **_about("The other fields of its task. null: it is disabled."))
    digest = Text(1, 64, required=True, **_about("A text that changes with the entry."))
    is_static = Boolean(load_default=False, **_about("Whether the app's code writes it at each start."))
    last_run_at = Time(allow_none=True, load_default=None, **_about("A new task continues after this time."))
    total_run_count = Integer(0, MAX_COUNT, load_default=0, **_about("The app's count of its runs."))
    counts_from_last_run = Boolean(
        load_default=False, **_about("Its interval starts again if it is overdue, changed or enabled, as in Celery.")
    )
    is_rescheduled = Boolean(load_default=False, **_about("The app has set `last_run_at` to move its next call."))


class ReadingSchema(Schema):
    """The outcome of the latest reading."""

    age = Seconds(0, MAX_AGE, required=True, **_about("Seconds since it began."))
    error = Text(1, 200, allow_none=True, load_default=None, **_about("The type of its exception, if it failed."))
    problem = Text(1, 1000, allow_none=True, **_about("The entries that cannot be synced. Omitted: not yet known."))


class WrittenSchema(Schema):
    """The runs that the app has stored."""

    written = _by_key(Integer(0, MAX_COUNT), "The stored counts of runs, by key.")


class ReleaseSchema(WrittenSchema):
    """A request of the app's own scheduler."""

    with_entries = Boolean(load_default=False, **_about("List all entries in the response."))
    is_idle = Boolean(load_default=False, **_about("It has sent no call yet, so all slots stay due if it ends now."))
    scheduler = _scheduler()


class SyncSchema(WrittenSchema):
    """The changes of a schedule since the last request."""

    max_body = MAX_BULK_BODY

    process = VisibleText(255, required=True, **_about("The holder of the lease."))
    version = Integer(
        0, MAX_COUNT, required=True, allow_none=True, **_about("That of the last response. null: list all entries.")
    )
    entries = ShortList(
        fields.Nested(SourceEntrySchema),
        load_default=list,
        validate=validate.Length(max=MAX_ENTRIES),
        **_about("New and changed entries."),
    )
    removed = _keys("The keys of deleted entries. Their tasks are deleted.")
    missing = _keys("The keys of entries that have vanished together. Their tasks are kept.")
    due = _by_key(Time(), "When the own `is_due` of entries has agreed, by key. Each starts one run.")
    reading = fields.Nested(ReadingSchema, load_default=None, **_about("Given once all its changes are sent."))


class EntryStateSchema(RowSchema):
    """An entry as Punctual has it."""

    key = fields.String(**_about("Identifies the entry."))
    name = fields.String(**_about("The name of its task."))
    digest = fields.String(**_about("The digest that was last saved."))
    is_edited = fields.Boolean(**_about("Whether its task has changed since."))
    is_deleted = fields.Boolean(**_about("Whether its task was deleted in Punctual."))
    is_static = fields.Boolean(**_about("Whether the app's code writes it at each start."))
    is_missing = fields.Boolean(**_about("Whether it has vanished together with all others."))
    last_run_at = Time(allow_none=True, **_about("Its last run."))
    total_run_count = fields.Integer(**_about("Its count of runs, including those before Punctual."))
    is_written = fields.Boolean(**_about("Whether the app has stored this count, or must wait until a call is sent."))


class SyncedSchema(Schema):
    """The result of a request with changes."""

    version = fields.Integer(**_about("The next request must name it."))
    problems = fields.Dict(keys=fields.String(), values=fields.String(), **_about("Why entries were rejected, by key."))
    entries = fields.List(fields.Nested(EntryStateSchema), **_about("All entries, or some with new runs or edits."))


class SentCallSchema(Schema):
    """The last call of an entry that the app has sent itself."""

    last_run_at = Time(required=True, **_about("When it was sent."))
    total_run_count = Integer(0, MAX_COUNT, required=True, **_about("The app's count of runs, including this call."))


class SourceReportSchema(Schema):
    """A report of a process that follows a schedule."""

    process = VisibleText(255, required=True, **_about("Its name, as in its requests for the lease."))
    storage = VisibleText(64, load_default="shared", **_about("Equal for processes that share their stored calls."))
    has_fallback = Boolean(load_default=False, **_about("Whether it sends the calls during an outage."))
    sent = _by_key(fields.Nested(SentCallSchema), "The last calls that the app has sent itself, by key.")
    confirms = Time(allow_none=True, load_default=None, **_about("The `at` of the last response. null: not ready."))
    digest = VisibleText(64, allow_none=True, load_default=None, **_about("That of the instructions that it has."))


class FallbackInstructionsSchema(Schema):
    """The facts that a process needs to send the calls itself."""

    digest = fields.String(**_about("A text that changes with these instructions."))
    withheld = fields.List(fields.String(), **_about("The keys of the entries whose tasks are paused or completed."))
    anchors = fields.Dict(keys=fields.String(), values=fields.String(), **_about("The anchors of intervals, by key."))


class SourceReportedSchema(Schema):
    """The response to a report."""

    at = Time(**_about("The present time."))
    role = fields.String(**_about("`holder`, `standby`, or `candidate` while no process has the lease."))
    beats = fields.String(**_about("`running` if a beat of Punctual reaches the broker, otherwise `missing`."))
    answers_inquiries = fields.Boolean(**_about("Whether running workers answer inquiries over the broker."))
    is_held = fields.Boolean(**_about("Whether the tasks were waiting for a report."))
    fires_until = Time(allow_none=True, **_about("The process must not send the slots up to this time."))
    instructions = fields.Nested(FallbackInstructionsSchema, allow_none=True, **_about("null: they are unchanged."))


class ReleasedSchema(Schema):
    """The result of a return to the app's own scheduler."""

    more = fields.Boolean(**_about("Whether some tasks are not paused yet. Repeat the request for these."))
    entries = fields.List(fields.Nested(EntryStateSchema), **_about("All entries if asked for, once no task is left."))
    other_entries = _other_entries()

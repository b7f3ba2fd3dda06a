"""Makes the tasks of a source equal to its entries. A rejected entry does not hold up the others.

Pass the entries to `update_known`, then to `adopt`, each in all shards. `create` gets the rest.
"""

from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from datetime import datetime
from typing import Any

from sqlalchemy import exists, func, insert, or_, select
from sqlalchemy.orm import Session

from app import errors, json_values, models, queries, schemas
from app.access import actors
from app.dispatch import planning
from app.enums import IN_USE, TaskState
from app.models import SourceEntry, Task
from app.schedules import policies
from app.sources import entries
from app.tasks import columns, lifecycle
from app.tasks.calendars import calendars
from app.tasks.checks import arguments
from app.tasks.import_export import definitions
from app.tasks.one_time import is_one_time
from punctual.errors import by_field

Fields = Mapping[str, Any]

MANAGED_FIELDS = (
    *("name", "description", "target", "args", "kwargs", "queue", "priority", "schedule", "starts_at", "ends_at"),
    *("max_runs", "timeout", "expires", "message_headers", "message_priority", "sent_by"),
)
"""The fields that follow the entry. People may change all others, such as `notify` and `retry`."""

REJECTED_NOTE = "Its entry in the app cannot be followed."

_OWN_NOTES = frozenset({entries.DISABLED_NOTE, entries.RELEASED_NOTE, REJECTED_NOTE})
_REJECTIONS = (errors.Invalid, errors.Conflict, errors.Forbidden)
_SCHEMA = schemas.TaskSchema()


@dataclass
class Batch:
    """The entries of one request."""

    source: str
    unsaved: dict[str, Fields]
    """The entries that have no task yet, by key."""
    problems: dict[str, str] = field(default_factory=dict)
    """The reasons for rejected entries, by key."""

    def reject(self, key: str, error: errors.PunctualError) -> None:
        reasons = [f"{path}: {reason}" for path, reason in by_field(error.errors)]
        self.problems[key] = " ".join(reasons) or error.message
        self.unsaved.pop(key, None)


def update_known(session: Session, now: datetime, batch: Batch) -> None:
    """Update the tasks that the entries already have."""
    renamed = {item["previous_key"]: key for key, item in batch.unsaved.items() if "previous_key" in item}
    rows = session.execute(entries.locked(batch.source, [*batch.unsaved, *renamed])).all()
    _free_names(session, now, batch, rows)
    taken = {entry.key for entry, _ in rows}
    for entry, task in rows:
        if entry.key not in batch.unsaved:
            if renamed[entry.key] in taken:
                continue
            entry.key = renamed[entry.key]
        _follow(session, now, batch, entry, task, is_new=False)


def _free_names(session: Session, now: datetime, batch: Batch, rows: Sequence[Any]) -> None:
    """Rename the tasks whose names other entries need, because two entries may have swapped them."""
    keys_by_name = {item["name"]: key for key, item in batch.unsaved.items()}
    for entry, task in rows:
        item = batch.unsaved.get(entry.key)
        if item and item["name"] != task.name and task.name in keys_by_name and task.state in IN_USE:
            with _rejecting(session, batch, []):
                lifecycle.change(session, now, task.id, {"name": f"{item['name'][:150]} ({task.id})"})


def adopt(session: Session, now: datetime, batch: Batch) -> None:
    """Take over the tasks of an earlier import, and those of rows that the app has deleted and created again."""
    for key, task_id in _find_earlier(session, batch).items():
        task = lifecycle.lock(session, task_id)
        entry = session.get(SourceEntry, task_id)
        item = batch.unsaved[key]
        is_ours = entry is not None and entry.source == batch.source
        is_imported = entry is None and task.target == item["target"]
        is_labelled = task.labels.get(definitions.OWNER) == batch.source
        if task.state == TaskState.COMPLETED and (is_labelled or not is_imported):
            continue  # its name is free
        if not is_ours and not is_imported:
            if item["task"] is not None:
                batch.reject(key, errors.Conflict("Another task has this name. Rename or delete one of the two."))
            continue
        if entry is None:
            entry = SourceEntry(**_new_entry(batch.source, item, task))
            session.add(entry)
        else:
            entry.key = key
            _count_from(entry, task, item)
        # an export from another server has the label, and its pauses still apply
        _follow(session, now, batch, entry, task, is_new=is_imported and not is_labelled)


def create(session: Session, now: datetime, batch: Batch) -> None:
    """Create the tasks of the remaining entries. Disabled and ended entries get none."""
    by_key, tasks = {}, {}
    for key, item in list(batch.unsaved.items()):
        try:
            if item["task"] is not None:
                definition = _load(session, batch.source, item)
                task = _build(session, now, definition)
                if _continue_after(task, now, item["last_run_at"]):
                    by_key[key], tasks[key] = definition, task
        except _REJECTIONS as exc:
            batch.reject(key, exc)
    keys = list(tasks)
    calls = [arguments.fields_to_check(by_key[key]) for key in keys]
    for index, problem in arguments.find_errors(session, calls).items() if calls else ():
        batch.reject(keys[index], errors.Invalid(errors=dict(problem)))
        del tasks[keys[index]]
    if not tasks:
        return
    rows = [_new_entry(batch.source, batch.unsaved[key], task) for key, task in tasks.items()]
    with _rejecting(session, batch, list(tasks)):
        lifecycle.insert_all(session, now, dict(enumerate(tasks.values())), [task.name for task in tasks.values()])
        session.execute(insert(SourceEntry), rows)


@contextmanager
def _rejecting(session: Session, batch: Batch, keys: Sequence[str]) -> Iterator[None]:
    """Undo the changes for some entries if they are rejected."""
    try:
        with session.begin_nested():
            yield
    except _REJECTIONS as exc:
        for key in keys:
            batch.reject(key, exc if len(keys) == 1 else errors.Conflict(exc.message))


def _follow(session: Session, now: datetime, batch: Batch, entry: SourceEntry, task: Task, *, is_new: bool) -> None:
    key, item = entry.key, batch.unsaved[entry.key]
    needs_task = False
    with _rejecting(session, batch, [key]):
        if item["task"] is None:
            _disable(session, now, task, replaces_pause=is_new)
        else:
            definition = _load(session, batch.source, item)
            needs_task = _is_spent(now, entry, task, definition)
            if not needs_task and task.state in IN_USE:
                _change(session, now, task, definition, item, entry, is_new=is_new)
    is_rejected = key in batch.problems
    if is_rejected:  # its task still has the call that the app has replaced
        _disable(session, now, task, REJECTED_NOTE)
    if needs_task or task.state == TaskState.DELETED:
        session.delete(entry)
        session.flush()  # before the entry of the next task takes its key
        return
    entry.digest = "" if is_rejected else item["digest"]
    entry.task_version, entry.is_enabled = task.version, item["task"] is not None
    entry.is_static, entry.is_missing = item["is_static"], False
    batch.unsaved.pop(key, None)


def _is_spent(now: datetime, entry: SourceEntry, task: Task, definition: Fields) -> bool:
    """Return whether an enabled entry needs a new task, because its present one will not run again."""
    if task.state != TaskState.COMPLETED:
        return task.state == TaskState.DELETED
    if not entry.is_enabled:
        return True
    if definition["max_runs"] and task.run_count:
        return False  # the app has not disabled its one-time entry yet
    return bool(_differences(now, task, _keep_anchor(task, definition)).keys() & lifecycle.TIMING_FIELDS)


def _change(
    session: Session, now: datetime, task: Task, definition: Fields, item: Fields, entry: SourceEntry, *, is_new: bool
) -> None:
    is_paused = task.state == TaskState.PAUSED
    # the app's own scheduler may have sent calls during these pauses
    is_returning = is_paused and (is_new or task.note == entries.RELEASED_NOTE)
    changed = _differences(now, task, definition if is_returning else _keep_anchor(task, definition))
    if changed.keys() & lifecycle.TIMING_FIELDS and _has_ended(session, now, definition):
        _disable(session, now, task)
        return
    if changed:
        lifecycle.change(session, now, task.id, changed)
    if task.state != TaskState.PAUSED:
        return
    if is_returning:
        _count_from(entry, task, item)
        _continue_after(task, now, max(filter(None, [item["last_run_at"], task.last_run_at]), default=None))
        lifecycle.resume_all(session, now, [task], "last")
    elif task.note in {entries.DISABLED_NOTE, REJECTED_NOTE}:
        lifecycle.resume_all(session, now, [task], "now")


def _count_from(entry: SourceEntry, task: Task, item: Fields) -> None:
    entry.count_offset = item["total_run_count"] - task.run_count
    entry.written_count = item["total_run_count"]


def _disable(
    session: Session, now: datetime, task: Task, note: str = entries.DISABLED_NOTE, *, replaces_pause: bool = False
) -> None:
    """Pause a task. A person's pause without an end stays as it is, so that the app cannot end it."""
    if task.state == TaskState.PAUSED:
        is_replaceable = replaces_pause or task.note in _OWN_NOTES or task.maintenance or task.resumes_at
        if task.note == note or not is_replaceable:
            return
    if task.state in IN_USE:
        lifecycle.pause_all(session, now, [task], note)


def _keep_anchor(task: Task, definition: Fields) -> Fields:
    """Keep the rhythm of an interval, because the app's last run may be out of date."""
    if "anchor" not in task.schedule or "anchor" not in definition["schedule"]:
        return definition
    if definition["starts_at"] != task.starts_at:
        return definition
    return {**definition, "schedule": definition["schedule"] | {"anchor": task.schedule["anchor"]}}


def _differences(now: datetime, task: Task, definition: Fields) -> dict[str, Any]:
    """Return the fields of a definition that would change its task. May raise Invalid."""
    fields = {name: definition[name] for name in MANAGED_FIELDS} | {"labels": task.labels | definition["labels"]}
    merged = columns.merge(task, fields, now)
    return {name: fields[name] for name in fields if not _is_equal(merged[name], getattr(task, name))}


def _is_equal(new: Any, stored: Any) -> bool:
    return json_values.is_equal(new, stored) if isinstance(new, dict | list) else bool(new == stored)


def _has_ended(session: Session, now: datetime, definition: Fields) -> bool:
    return not _continue_after(_build(session, now, definition), now, None)


def _build(session: Session, now: datetime, definition: Fields) -> Task:
    task = columns.build(session, now, definition)
    calendars.attach(session, task)
    return task


def _continue_after(task: Task, now: datetime, last_run_at: datetime | None) -> bool:
    """Set the slot that follows the app's last run. Return whether there is one.

    Of the slots that have passed, only the newest counts, because a restarted `celery beat` sends one call.
    """
    if is_one_time(task.schedule):
        columns.set_next_slot(task, now)
        return task.next_run_at is not None
    timetable = planning.timetable(task, now)
    task.next_run_at = timetable.next_after(last_run_at or now)
    if task.next_run_at is not None and task.next_run_at < now:
        with suppress(errors.TooSlow):  # the catch-up policy then decides
            task.next_run_at = max(policies.newest_slots(timetable, task.next_run_at, now, 1), default=task.next_run_at)
    return task.next_run_at is not None


def _load(session: Session, source: str, item: Fields) -> Fields:
    """Return the definition of an entry's task, with the labels that its owner and a restricted key need."""
    actor = actors.current(session)
    labels = {**(actor.labels if actor else {}), definitions.OWNER: source}
    return schemas.load(_SCHEMA, {**item["task"], "name": item["name"], "target": item["target"], "labels": labels})


def _new_entry(source: str, item: Fields, task: Task) -> dict[str, Any]:
    # the app's scheduler would repeat an imported one-time entry, unless its run is written back
    unwritten = task.run_count if task.state == TaskState.COMPLETED else 0
    return {
        "task_id": task.id,
        "source": source,
        "key": item["key"],
        "digest": item["digest"],
        "task_version": task.version,
        "is_enabled": True,
        "is_static": item["is_static"],
        "is_missing": False,
        "count_offset": item["total_run_count"] - task.run_count + unwritten,
        "written_count": item["total_run_count"],
    }


def _find_earlier(session: Session, batch: Batch) -> dict[str, Any]:
    """Return the ids of the tasks that have the names of entries, also after an import with a prefix, by key."""
    items = batch.unsaved.values()
    if not items:
        return {}
    by_name = queries.ids_by_name(session, [item["name"] for item in items])
    found = {item["key"]: by_name[item["name"]] for item in items if item["name"] in by_name}
    # a disabled entry comes without its arguments
    unmatched = {item["name"]: item for item in items if item["key"] not in found and item["task"] is not None}
    if not unmatched:
        return found
    names_by_length: dict[int, list[str]] = {}
    for name in unmatched:
        names_by_length.setdefault(len(name), []).append(name)
    query = select(Task.id, Task.name, Task.target, Task.args, Task.kwargs).where(
        Task.target.in_({item["target"] for item in unmatched.values()}),
        or_(*(func.right(Task.name, length).in_(names) for length, names in names_by_length.items())),
        Task.call_id.is_(None),
        models.is_in_use(Task),
        ~Task.labels.contains({definitions.OWNER: batch.source}),
        ~exists().where(SourceEntry.task_id == Task.id),
    )
    taken = set(found.values())
    for task in session.execute(query).all():
        for length in sorted(names_by_length, reverse=True):  # "daily report" before "report"
            item = unmatched.get(task.name[-length:])
            if item and item["key"] not in found and task.id not in taken and _has_call(item, task):
                found[item["key"]] = task.id
                taken.add(task.id)
    return found


def _has_call(item: Fields, task: Any) -> bool:
    call = item["task"]
    return (item["target"], call.get("args", []), call.get("kwargs", {})) == (task.target, task.args, task.kwargs)

"""Makes the tasks of a source equal to its entries. A rejected entry does not hold up the others.

Pass the entries to each of `STEPS` in all shards. `create` gets the rest.
"""

from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from datetime import datetime
from typing import Any

from sqlalchemy import insert, select
from sqlalchemy.orm import Session

from app import errors, models, queries, schemas
from app.access import actors
from app.enums import IN_USE, DisabledReason, TaskState
from app.models import SourceEntry, Task
from app.schedule_sync import defaults, earlier_tasks, entries, following, rhythm
from app.tasks import lifecycle, locking
from app.tasks.checks import arguments
from app.tasks.import_export import ownership
from app.tasks.pauses import pausing
from punctual.errors import error_lines

Fields = Mapping[str, Any]

_REJECTIONS = (errors.Invalid, errors.Conflict, errors.Forbidden)
_NAME_TAKEN = "Another task has this name. Rename or delete one of the two."
_SCHEMA = schemas.TaskSchema()


@dataclass
class Batch:
    """The entries of one request."""

    source: str
    unsaved: dict[str, Fields]
    """The entries that have no task yet, by key."""
    problems: dict[str, str] = field(default_factory=dict)
    """The reasons for rejected entries, by key."""
    keys: list[str] = field(init=False)
    """The keys of all entries, including the saved ones."""

    def __post_init__(self) -> None:
        self.keys = list(self.unsaved)

    @property
    def enabled(self) -> list[Fields]:
        return [item for item in self.unsaved.values() if item["task"] is not None]

    def reject(self, key: str, error: errors.PunctualError) -> None:
        self.problems[key] = " ".join(error_lines(error.errors)) or error.message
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
            _change_key(batch, entry, task, renamed[entry.key])
        _follow(session, now, batch, entry, task, is_new=False)


def _free_names(session: Session, now: datetime, batch: Batch, rows: Sequence[Any]) -> None:
    """Rename the tasks whose names other entries need, because two entries may have swapped them."""
    keys_by_name = {item["name"]: key for key, item in batch.unsaved.items()}
    for entry, task in rows:
        item = batch.unsaved.get(entry.key)
        if item and item["name"] != task.name and task.name in keys_by_name and task.state in IN_USE:
            _try_rename(session, now, task, f"{item['name'][:150]} ({task.id})")
    wanted = [item["name"] for item in batch.unsaved.values() if "previous_key" in item]
    wanted += [batch.unsaved[entry.key]["name"] for entry, _ in rows if entry.key in batch.unsaved]
    # the task of a deleted entry stays until its runs have ended
    leaving = select(Task).join(SourceEntry, SourceEntry.task_id == Task.id)
    leaving = leaving.where(SourceEntry.source == batch.source, entries.IS_REMOVED, SourceEntry.key.not_in(batch.keys))
    for task in session.scalars(leaving.where(Task.name.in_(wanted), models.is_in_use(Task))).all():
        _try_rename(session, now, task, f"{task.name[:150]} ({task.id})")


def adopt(session: Session, now: datetime, batch: Batch) -> None:
    """Take over tasks by name: those of an import, and those of rows that the app has deleted and created again."""
    ids = queries.ids_by_name(session, [item["name"] for item in batch.unsaved.values()])
    for key, item in list(batch.unsaved.items()):
        if item["name"] not in ids:
            continue
        task = locking.lock(session, ids[item["name"]])
        entry = session.get(SourceEntry, task.id)
        obstacle = _find_obstacle(session, batch, item, task, entry)
        if task.state == TaskState.COMPLETED:
            is_left_over = entry is None and task.labels.get(ownership.LABEL) == batch.source  # see `bring_back`
            if obstacle or is_left_over:
                continue  # its name is free
        # an import would keep making the call that the app has disabled since
        outlives_entry = entry is None and task.state == TaskState.ACTIVE and earlier_tasks.looks_imported(item, task)
        if obstacle is None:
            _take(session, now, batch, key, task)
        elif item["task"] is not None or outlives_entry:
            batch.reject(key, errors.Conflict(obstacle))


def _find_obstacle(session: Session, batch: Batch, item: Fields, task: Task, entry: SourceEntry | None) -> str | None:
    """Return why an entry cannot have the task with its name, or None."""
    if entry is None and earlier_tasks.is_import(item, task):
        return None
    if refusal := ownership.refusals(session, [task], batch.source).get(task.id):
        return f"Another task has this name: {task.name!r}. {refusal}"
    if entry is None and task.target != item["target"]:
        return _NAME_TAKEN
    if entry is not None and entry.key in batch.keys:
        return _NAME_TAKEN
    return None


def adopt_prefixed(session: Session, now: datetime, batch: Batch) -> None:
    """Take over the tasks of an import with a prefix. If in doubt, reject the entry, so that no call is doubled."""
    for key, tasks in earlier_tasks.lock_prefixed(session, batch.enabled).items():
        item, task = batch.unsaved[key], tasks[0]
        if len(tasks) == 1 and earlier_tasks.is_copy(item, task):
            _take(session, now, batch, key, task)
            continue
        problem = (
            f"The task {task.name!r} has the same call, and may be an import of this entry. If it is, delete it, or"
            f" rename it to {item['name']!r} and remove its owner. Otherwise, give one of the two another name."
        )
        batch.reject(key, errors.Conflict(problem))


def bring_back(session: Session, now: datetime, batch: Batch) -> None:
    """Give returning entries their earlier tasks, as after the rollback of a deploy."""
    ids = earlier_tasks.find_ended(session, batch.source, [item["name"] for item in batch.enabled])
    for item in batch.enabled:
        task_id = ids.pop(item["name"], None)
        if task_id is None:
            continue
        task = locking.lock(session, task_id, allows_deleted=True)
        entry = session.get(SourceEntry, task_id)
        if entry is None or _find_obstacle(session, batch, item, task, entry) is None:
            _take(session, now, batch, item["key"], task)


def create(session: Session, now: datetime, batch: Batch) -> None:
    """Create the tasks of the remaining entries. Disabled and ended entries get none."""
    by_key, tasks = {}, {}
    for key, item in list(batch.unsaved.items()):
        try:
            if item["task"] is not None:
                definition, after = rhythm.start(now, item, _load(session, batch.source, item))
                batch.unsaved[key] = {**item, "defaults": defaults.given(definition)}
                task = following.build(session, now, definition)
                if following.continue_after(task, now, after):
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
    try:
        with session.begin_nested():
            _insert(session, now, batch, tasks)
    except _REJECTIONS:  # such as two entries with one name, or a key that has reached its `max_tasks`
        for key, task in tasks.items():
            with _rejecting(session, batch, key):
                _insert(session, now, batch, {key: task})


def _insert(session: Session, now: datetime, batch: Batch, tasks: Mapping[str, Task]) -> None:
    try:
        lifecycle.insert_all(session, now, dict(enumerate(tasks.values())), [task.name for task in tasks.values()])
    except errors.Conflict as exc:
        raise errors.Conflict(_NAME_TAKEN) from exc
    rows = [_new_entry(batch.source, batch.unsaved[key], task) for key, task in tasks.items()]
    session.execute(insert(SourceEntry), rows)


@contextmanager
def _rejecting(session: Session, batch: Batch, key: str) -> Iterator[None]:
    """Undo the changes for an entry if it is rejected."""
    try:
        with session.begin_nested():
            yield
    except _REJECTIONS as exc:
        batch.reject(key, exc)


def _take(session: Session, now: datetime, batch: Batch, key: str, task: Task) -> None:
    """Connect an entry with an existing task."""
    item = batch.unsaved[key]
    entry = session.get(SourceEntry, task.id)
    # an export from another server has the label
    is_new = entry is None and task.labels.get(ownership.LABEL) != batch.source
    if entry is None:
        entry = SourceEntry(**_new_entry(batch.source, item, task))
        session.add(entry)
    if not is_new:
        _change_key(batch, entry, task, key)
        following.count_from(entry, task, item)
        if task.state not in IN_USE:  # its runs were those of an earlier entry
            entry.is_enabled = False
    _follow(session, now, batch, entry, task, is_new=is_new)


def _change_key(batch: Batch, entry: SourceEntry, task: Task, key: str) -> None:
    item = batch.unsaved[key]
    if entry.key != key and task.name == item["name"]:  # a new row, whose interval counts from its creation
        batch.unsaved[key] = {**item, "is_rescheduled": True}
        entry.digest = ""
    entry.key = key


def _follow(session: Session, now: datetime, batch: Batch, entry: SourceEntry, task: Task, *, is_new: bool) -> None:
    key, item = entry.key, batch.unsaved.pop(entry.key)
    entry.is_static, entry.is_missing = item["is_static"], False
    with _rejecting(session, batch, key):
        if item["task"] is None:
            pausing.disable_all(session, now, [task], DisabledReason.APP)
            entry.is_enabled = False
        else:
            definition = _load(session, batch.source, item)
            if following.must_wait(session, task, definition):
                entry.digest, entry.task_version = "", entries.POSTPONED
                return
            following.follow(session, now, entry, task, item, definition, is_new=is_new)
            entry.is_enabled = True
    if task.state == TaskState.DELETED:
        session.delete(entry)
        return
    is_rejected = key in batch.problems
    if is_rejected:  # its task still has the call that the app has replaced
        pausing.disable_all(session, now, [task], DisabledReason.REJECTED)
    elif task.name != item["name"]:  # otherwise a new entry with the earlier name would take this task
        _try_rename(session, now, task, item["name"])
    entry.digest = "" if is_rejected else item["digest"]
    entry.task_version = task.version


def _try_rename(session: Session, now: datetime, task: Task, name: str) -> None:
    with suppress(*_REJECTIONS), session.begin_nested():
        lifecycle.change(session, now, task.id, schemas.load(schemas.TaskChangeSchema(), {"name": name}))


def _load(session: Session, source: str, item: Fields) -> Fields:
    """Return the definition of an entry's task, with the labels that its owner and a restricted key need."""
    actor = actors.current(session)
    labels = {**(actor.labels if actor else {}), ownership.LABEL: source}
    fields = {**item["task"], "name": item["name"], "target": item["target"], "labels": labels}
    return schemas.load(_SCHEMA, fields)


def _new_entry(source: str, item: Fields, task: Task) -> dict[str, Any]:
    # the app's scheduler would repeat an imported one-time entry, unless its run is written back
    unwritten = task.run_count if task.state == TaskState.COMPLETED else 0
    return {
        "task_id": task.id,
        "source": source,
        "key": item["key"],
        "digest": item["digest"],
        "task_version": task.version,
        "defaults": item.get("defaults"),
        "is_enabled": True,
        "is_static": item["is_static"],
        "is_missing": False,
        "count_offset": item["total_run_count"] - task.run_count + unwritten,
        "written_count": item["total_run_count"],
    }


STEPS = (update_known, adopt, adopt_prefixed, bring_back)

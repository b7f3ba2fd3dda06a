"""Keeps the masks in the shown arguments of a run from reaching a target, by the rule for tasks that are sent back."""

from collections.abc import Mapping, Sequence
from typing import Any

from sqlalchemy import ColumnElement, func, select, true
from sqlalchemy.orm import Session

from app import errors, models, redaction, shards
from app.access import actors
from app.enums import Via
from app.messages import resource_of
from app.models import Run, Task, TaskVersion
from app.tasks.checks import arguments
from app.tasks.fields import edited_masks
from app.tasks.history import versions

Fields = Mapping[str, Any]

FIELDS = ("args", "kwargs")

MAX_RUNS = 10_000
"""The number of latest runs that are searched for the origin of a mask. No index lists runs with own arguments."""

MAX_CALLS = 100
"""The number of different arguments among these runs that are compared."""

MAX_TASKS = 1_000
"""The number of tasks of a target that are searched for the origin of a mask."""

AMBIGUOUS_ERROR = f"{redaction.MASKED_MESSAGE} The task and a recent run have different values for it."
OTHER_HOST_ERROR = f"{redaction.MASKED_MESSAGE} The stored value belongs to another host."


def restore(session: Session, sent: Fields, task: Task, shown: Run | Task | None) -> dict[str, Any]:
    """Return the arguments of a manual run with the secrets that their masks stand for, or raise Invalid.

    `shown` is the run or task whose arguments the client has edited, if that is known.
    """
    restored = dict(sent)
    if not redaction.contains_mask(sent) and not redaction.contains_inner_mask(sent):
        return restored
    calls = [_call(task)]
    if shown is None:
        _check_unambiguous(session, sent, task)
    elif shown.args is not None:
        calls.insert(0, _call(shown))
    for call in calls:
        # released clients may send the task's own secret to another host
        if arguments.fill_masks(restored, call) != arguments.fill_masks(restored, _call(task)):
            _reject(moved_secrets(restored, call, task.target), OTHER_HOST_ERROR)
        restored = arguments.fill_masks(restored, call)
    if shown is not None:
        restored = _fill_edited(restored, calls[0], task.target)
    for name in sent:
        stored = [call[name] for call in calls]
        masks = redaction.inner_masks(restored[name]) - redaction.inner_masks(stored)
        if not masks:
            continue
        # a busy system has many runs after the latest one of this task
        of_task = redaction.added_masks(_recent_calls(session, task.target, Run.task_id == task.id))
        shown_masks = of_task | _shown_masks(session, task.target)
        if masks & shown_masks or redaction.loses_secret(restored[name], stored):
            _reject([name])
    return restored


def _fill_edited(sent: Fields, stored: Fields, target: str) -> dict[str, Any]:
    """Fill the masks in the texts and commands that were edited around them, unless the call has another host."""
    filled = {name: edited_masks.fill(value, stored[name]) for name, value in sent.items()}
    is_moved = resource_of(target, **{**stored, **filled}) != resource_of(target, **stored)
    return dict(sent) if is_moved else filled


def moved_secrets(sent: Fields, stored: Fields, target: str) -> list[str]:
    """Return the fields whose masks would take a secret of a stored HTTP call to another host."""
    call = {name: sent.get(name, stored[name]) for name in FIELDS}
    filled = arguments.fill_masks(call, stored)
    if resource_of(target, **filled) == resource_of(target, stored["args"], stored["kwargs"]):
        return []
    return [name for name in FIELDS if filled[name] != call[name]]


def check_task(session: Session, fields: Fields, task: Task | None = None) -> None:
    """Raise Invalid if a new or changed task gains a mask with which a task or recent run of its target is shown.

    Other asterisks may be literal, so they only cause a warning.
    """
    for name in FIELDS:
        masks = redaction.inner_masks(fields.get(name))
        if masks and task:
            masks -= redaction.inner_masks(getattr(task, name))
        if not masks:
            continue
        target = fields.get("target", task.target) if task else fields["target"]
        known = session.info.setdefault("masks_of_runs", {})  # a bulk request asks for each of its tasks
        if target not in known:
            known[target] = _shown_masks(session, target)
        if masks & known[target]:
            _reject([name])


@shards.reads_everywhere
def _shown_masks(session: Session, target: str) -> redaction.Masks:
    tasks = select(Task.args, Task.kwargs).where(Task.target == target, models.is_in_use(Task)).limit(MAX_TASKS)
    return redaction.added_masks([*_recent_calls(session, target, true()), *map(_call, session.execute(tasks))])


def _check_unambiguous(session: Session, sent: Fields, task: Task) -> None:
    """Raise Invalid if the masks were copied from a run that had another secret than its task."""

    def filled_from(call: Fields) -> Fields:
        return arguments.fill_masks(arguments.fill_masks(sent, call), _call(task))

    # earlier runs keep the secret that the task had before a rotation
    earlier = _earlier_definitions(session, task)
    of_task = [filled_from(call) for call in (_call(task), *earlier)]
    condition = Run.task_id == task.id
    if not earlier or len(earlier) >= versions.MAX_VERSIONS:  # the history may lack a rotation
        condition &= Run.scheduled_for >= task.updated_at
    # a plain mask among other arguments is the released way to use the task's secret
    has_masked_text = redaction.contains_inner_mask(sent)
    for call in _recent_calls(session, task.target, condition):
        of_run = filled_from(call)
        is_repeated = all(of_run[name] == call[name] for name in sent)
        if (is_repeated or has_masked_text) and of_run not in of_task:
            _reject([name for name in sent if of_run[name] != of_task[0][name]], AMBIGUOUS_ERROR)


def _earlier_definitions(session: Session, task: Task) -> Sequence[Fields]:
    actor = actors.current(session)
    if actor is None or actor.via == Via.CELERY:  # the database user of workers cannot read them
        return []
    return session.scalars(select(TaskVersion.definition).where(TaskVersion.task_id == task.id)).all()


def _recent_calls(session: Session, target: str, condition: ColumnElement[bool]) -> list[Fields]:
    runs = select(Run.target, Run.args, Run.kwargs, Run.scheduled_for).where(condition)
    latest = runs.order_by(Run.scheduled_for.desc()).limit(MAX_RUNS).subquery().c
    query = select(latest.args, latest.kwargs).where(latest.target == target, latest.args.is_not(None))
    query = query.group_by(latest.args, latest.kwargs).order_by(func.max(latest.scheduled_for).desc())
    return [_call(row) for row in session.execute(query.limit(MAX_CALLS))]


def _call(row: Any) -> Fields:
    return {"args": row.args, "kwargs": row.kwargs}


def _reject(names: Sequence[str], message: str = redaction.MASKED_MESSAGE) -> None:
    if names:
        raise errors.Invalid(errors={name: [message] for name in names})

"""The preview beside the task form: the next runs and the first call."""

from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from datetime import datetime
from types import SimpleNamespace
from typing import Any

import marshmallow as ma
from sqlalchemy.orm import Session

from app import errors, json_values
from app.enums import TaskState
from app.models import Task
from app.tasks.actions import skips
from app.tasks.timing import chains, upcoming
from app.tasks.warnings import script_warnings
from punctual import CurrentRun, schedule_types
from punctual.errors import flat
from web.access import auth
from web.ui import filters, form_values, rendering
from web.ui.fields import curl, forms, schedules, stored, wording

SLOTS = 3
CLOSED_DAYS = 5
COMPARED_SLOTS = 25
"""Number of slots of the old and of the new schedule that the preview compares."""


@dataclass(frozen=True, kw_only=True)
class SchedulePreview:
    """The slots of the schedule in the form, and how an edit changes them."""

    words: str
    expression: str = ""
    slots: list[tuple[datetime, str]]
    """The next slots, each with its local time in the time zone of the form."""
    warnings: list[str]
    added: list[datetime]
    removed: list[datetime]
    problems: list[str]
    closed_days: Sequence[tuple[str, str, str | None]] = ()
    """The first days that a calendar closes, each with the reason and the day to which it moves."""
    planned_for: datetime | None = None


def schedule(session: Session, form: forms.TaskForm, now: datetime) -> SchedulePreview:
    """Describe the schedule in the form, with its next slots and warnings."""
    zone = form.text("timezone") or "UTC"
    try:
        timing = _timing(form)
        plan = upcoming.preview(now, count=COMPARED_SLOTS, session=session, **timing)
    except errors.Invalid as exc:
        problems = [form.reword(sentence) for _, sentence in flat(exc.errors)]
        return SchedulePreview(words="", slots=[], warnings=[], added=[], removed=[], problems=problems)
    if chains.is_follower(timing["schedule"]):
        return _follower(timing["schedule"], plan.description, now)
    if form.task and schedule_types.of(timing["schedule"]).counts_from_end:  # its next slot depends on its last run
        return SchedulePreview(words=plan.description, slots=[], warnings=[], added=[], removed=[], problems=[])
    added, removed = _difference(session, form.task, plan.slots, now)
    slots = [
        (slot, filters.exact(slot, zone).removesuffix(f" {zone}").removesuffix(":00")) for slot in plan.slots[:SLOTS]
    ]
    words = plan.description
    if form.text("kind") in {"once", "now", "manual"}:
        words = wording.describe(timing["schedule"], now, zone)
    return SchedulePreview(
        words=words,
        expression=timing["schedule"].get("expression", ""),
        slots=slots,
        warnings=plan.warnings,
        added=added,
        removed=removed,
        problems=[],
        closed_days=_closed_days(plan.closed_days, zone),
        planned_for=plan.planned_for,
    )


def _closed_days(days: Sequence[upcoming.ClosedDay], zone: str) -> list[tuple[str, str, str | None]]:
    def text(slot: datetime) -> str:
        return f"{slot.astimezone(form_values.time_zone(zone)):%d %b %Y}"

    return [(text(day.slot), day.reason, text(day.moved_to) if day.moved_to else None) for day in days[:CLOSED_DAYS]]


def _follower(after: dict[str, Any], words: str, now: datetime) -> SchedulePreview:
    """Describe a follower with the next slots of its predecessor."""
    result = SchedulePreview(words=words, slots=[], warnings=[], added=[], removed=[], problems=[])
    with auth.transaction() as session:
        try:
            predecessor = chains.find_predecessor(session, after["task"])
        except errors.Invalid as exc:
            return replace(result, words="", problems=[sentence for _, sentence in flat(exc.errors)])
        if predecessor.state != TaskState.ACTIVE:
            return replace(result, warnings=[f"{predecessor.name} is {predecessor.state}, so no run is scheduled."])
        slots = [] if after["on"] == "failed" else skips.running_slots(session, predecessor, now, SLOTS)
    zone = rendering.zone().key
    local_times = [filters.exact(slot, zone).removesuffix(f" {zone}").removesuffix(":00") for slot in slots]
    return replace(
        result, slots=[(slot, f"After the run of {text}") for slot, text in zip(slots, local_times, strict=True)]
    )


def _timing(form: forms.TaskForm) -> dict[str, Any]:
    """Return the schedule and its bounds. Fields that the user left unchanged come from the task, as on saving."""
    timing = _typed_timing(form)
    if form.task is not None:
        with suppress(errors.Invalid):  # this release cannot read the old schedule
            shown = _typed_timing(stored.from_task(form.task, form.parameters))
            timing |= {name: getattr(form.task, name) for name in timing if timing[name] == shown[name]}
    return timing


def _typed_timing(form: forms.TaskForm) -> dict[str, Any]:
    bounds = {name: datetime.fromisoformat(text) if text else None for name, text in schedules.bounds(form).items()}
    return {"schedule": schedules.read(form)} | bounds


def _difference(
    session: Session, task: Task | None, new: list[datetime], now: datetime
) -> tuple[list[datetime], list[datetime]]:
    """Return the slots that an edit adds and removes, in the period that both lists cover. Jitter is ignored."""
    if task is None or task.next_run_at is None:
        return [], []
    try:
        old = upcoming.preview(
            now, task.schedule, COMPARED_SLOTS, starts_at=task.starts_at, ends_at=task.ends_at, session=session
        ).slots
    except errors.Invalid:  # the old schedule has no slots left, or this release cannot read it
        return new[:SLOTS], []
    end = min(max(old), max(new)) if len(old) == len(new) == COMPARED_SLOTS else max(old + new)
    added = sorted(slot for slot in set(new) - set(old) if slot <= end)
    removed = sorted(slot for slot in set(old) - set(new) if slot <= end)
    return added[:SLOTS], removed[:SLOTS]


@dataclass(frozen=True, kw_only=True)
class CallPreview:
    """The call of the first run, or the reasons why the form describes none."""

    text: str = ""
    name: str = ""
    problems: Sequence[str] = ()
    warnings: Sequence[str] = ()


def call(form: forms.TaskForm, slot: datetime, planned_for: datetime | None = None) -> CallPreview:
    """Describe the first call. An empty form has no problems, because nothing was typed yet."""
    if not form.text("target" if form.card == "celery" else form.card):
        return CallPreview()
    if form.card == "url" and curl.is_command(form.exact_text("url")):
        return CallPreview(problems=["The URL is still a curl command. Submit the form to read it."])
    try:
        draft = SimpleNamespace(**form.call())
        name = wording.suggested_name(draft)
        local_slot = slot.astimezone(form_values.time_zone(form.text("timezone") or "UTC"))
        run = CurrentRun(id="RUN-ID", task_id="", task_name=form.text("name") or name, scheduled_for=local_slot)
        if planned_for:
            run = replace(run, planned_for=planned_for.astimezone(local_slot.tzinfo))
        json_values.check_json(vars(draft))
        warnings = script_warnings.warnings(draft.kwargs.get("argv")) if form.card == "command" else []
        warnings += form.script_warnings()
        return CallPreview(text=wording.call_text(draft, run, is_masked=False), name=name, warnings=warnings)
    except errors.Invalid as exc:
        return CallPreview(problems=[form.reword(sentence) for _, sentence in flat(exc.errors)])
    except (ValueError, TypeError, ma.ValidationError) as exc:
        return CallPreview(problems=[str(exc)])

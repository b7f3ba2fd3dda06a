"""Collects the warnings about saved or resumed tasks: the findings of `app.obstacles.rules`, and then advice."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any

from sqlalchemy import select
from sqlalchemy.orm import Session

from app import clock, db, settings, shards
from app.enums import NodeKind
from app.models import Node, Run, Task
from app.obstacles import inspection
from app.tasks.checks import advice, argument_warnings, consequences, jittered_dates, schedule_warnings
from app.tasks.checks import waits as wait_checks

REPLACED_CONTACTS = (
    "These default contacts get no alerts about this task, because the recipients of notify.runs replace them: {}."
    " Add them to notify, and keep failed in notify.on. They then get the output too."
)


@dataclass(frozen=True)
class Saved:
    """A task that was just saved, with the warnings about it."""

    task: Task
    warnings: list[str]


@dataclass(frozen=True)
class Started:
    """A run that was just started, with the warnings about its own arguments and about waits."""

    run: Run
    warnings: list[str]
    following: Sequence[str]


def of_run(session: Session, run: Run) -> Started:
    effects = consequences.of_run(session, run, db.now(session))
    return Started(run, argument_warnings.of_run(session, run) + effects.warnings, effects.following)


def of_tasks(session: Session, tasks: Sequence[Task]) -> list[Saved]:
    """Return each task with its warnings."""
    findings = inspection.of_tasks(session, tasks)
    targets = shards.find_targets(session, {task.target for task in tasks})
    now = clock.now()
    date_warnings = jittered_dates.of_tasks(session, tasks, now)
    wait_warnings = wait_checks.warnings(session, tasks)
    order_warnings = consequences.of_order(session, tasks, now)
    reporting = {task.id: task.notify for task in tasks if task.notify and "runs" in task.notify}
    default_contacts = _default_contacts(session) if reporting else {}
    saved = []
    for task in tasks:
        found = [finding.text for finding in findings[task.id]]
        found += argument_warnings.of_known_target(task, targets.get(task.target))
        found += advice.time_limit_warnings(task, targets.get(task.target))
        found += advice.request_warnings(task)
        found += advice.warnings(task.target, task.args, task.kwargs)
        found += advice.notify_warnings(task.notify, task.schedule)
        found += advice.slow_after_warnings(task.notify, task.timeout, task.max_attempts)
        found += wait_warnings.get(task.id, ())
        found += order_warnings.get(task.id, ())
        if task.id in reporting:
            found += _report_warnings(reporting[task.id], default_contacts)
        found += date_warnings.get(task.id, ())
        is_aware = advice.uses_planned_for(task.target, task.args, task.kwargs)
        found += schedule_warnings.of_task(session, task, now, uses_planned_for=is_aware)
        saved.append(Saved(task, found))
    return saved


def _default_contacts(session: Session) -> Mapping[str, Any]:
    """Return the default contacts of the beat that was seen last, because web processes need not have its settings."""
    of_beats = select(Node.details).where(Node.kind == NodeKind.BEAT)
    beat = session.scalar(of_beats.order_by(Node.seen_at.desc()).limit(1)) or {}
    if audience := beat.get("audience"):
        return {**audience, "is_announced": True, "get_alerts": bool(beat.get("contacts"))}
    config = settings.load()
    return {
        "webhook": config.PUNCTUAL_NOTIFY_WEBHOOK is not None,
        "email": config.PUNCTUAL_NOTIFY_EMAIL,
        "channels": config.PUNCTUAL_NOTIFY_CHANNELS,
        "is_announced": False,
        "get_alerts": bool(config.PUNCTUAL_NOTIFY_ON),
    }


def _report_warnings(notify: Mapping[str, Any], default: Mapping[str, Any]) -> list[str]:
    """Warn if the messages of `notify.runs` have no contact, or if their readers replace the default contacts."""
    if not any(notify.get(name) for name in ("webhook", "email", "channels")):
        if not default["is_announced"] or default["email"] or default["channels"]:
            return []
        return ["No contact gets the messages of notify.runs. Add one, or set a default address or channel."]
    missing = _missing_settings(notify, default) if default["get_alerts"] else []
    return [REPLACED_CONTACTS.format(", ".join(missing))] if missing else []


def _missing_settings(notify: Mapping[str, Any], default: Mapping[str, Any]) -> list[str]:
    """Return the settings whose contacts a task does not all name. Beats do not announce the secret URL."""
    missing = []
    addresses = {address.lower() for address in notify.get("email", ())}
    if any(address.lower() not in addresses for address in default["email"]):
        missing.append("PUNCTUAL_NOTIFY_EMAIL")
    if not set(default["channels"]) <= set(notify.get("channels", ())):
        missing.append("PUNCTUAL_NOTIFY_CHANNELS")
    url = settings.load().PUNCTUAL_NOTIFY_WEBHOOK
    if default["webhook"] and (url is None or notify.get("webhook") != url.get_secret_value()):
        missing.append("PUNCTUAL_NOTIFY_WEBHOOK")
    return missing

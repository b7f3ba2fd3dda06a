"""Check the target and arguments of a task against the targets that workers offer, and its limit and channels."""

import shlex
from collections.abc import Mapping, Sequence
from functools import cache, partial
from typing import Any

from sqlalchemy.orm import Session

from app import errors, redaction, settings, shards
from app.arguments import placeholders, validation
from app.json_values import is_equal
from app.models import Task
from app.monitoring import nodes, offers, releases
from app.monitoring.offers import Offer
from app.obstacles import rules
from app.runs import limits
from app.schemas import signatures
from app.settings import hints
from app.tasks.checks import call_hints, message_options, similar_targets
from punctual import schedule_types
from punctual.execution import project_targets

Fields = Mapping[str, Any]

DEFAULTS: Fields = {"target": None, "args": [], "kwargs": {}, "limit": None, **message_options.DEFAULTS}
"""The fields to check, and their values if a client omits them."""

SHELL_ADVICE = rules.COMMANDS_OFF.remedy


def unknown_target_advice() -> str:
    """Return how to add a target. The line to paste keeps the present modules, which a reload may change."""
    modules = ",".join([*settings.load().PUNCTUAL_TASK_MODULES, "MODULE"])
    hint = settings.config_hint(shlex.quote(f"PUNCTUAL_TASK_MODULES={modules}"))
    return (
        "`punctual targets` or GET /targets lists the available targets. A task of another Celery app must be named in"
        f" PUNCTUAL_EXTERNAL_TARGETS. Your own functions need PUNCTUAL_TASK_MODULES. {hint}"
    )


def fields_to_check(fields: Fields, task: Task | None = None) -> Fields:
    """Return the fields to check. Those missing in `fields` come from the task, or from DEFAULTS without a task.

    An unchanged limit is omitted, because a task keeps its limit when that is deleted.
    """
    default_values = {name: getattr(task, name) for name in DEFAULTS} if task else DEFAULTS
    checked_fields = {name: fields.get(name, default_values[name]) for name in DEFAULTS}
    checked_fields["channels"] = _new_channels(fields, task)
    call = {name: checked_fields[name] for name in ("target", "args", "kwargs")}
    checked_fields["features"] = releases.used_by("task", {**fields, **call})
    checked_fields["stored_call"] = task and call_hints.stored_form(task)
    schedule = {**(task.schedule if task else {}), **fields.get("schedule", {})}
    checked_fields["may_omit"] = schedule_types.of(schedule).is_on_demand
    return checked_fields | {"limit": None} if task and checked_fields["limit"] == task.limit else checked_fields


def require_complete(session: Session, task: Task, advice: str) -> None:
    """Raise Invalid if a manual task leaves a required argument open."""
    if not schedule_types.of(task.schedule).is_on_demand:
        return
    parameters = _find_parameters(session, {task.target}).get(task.target)
    if parameters and (problems := signatures.find_errors(task.target, parameters, task.args, task.kwargs)):
        raise errors.Invalid(f"The arguments of this task are not sufficient for a run. {advice}", errors=problems)


def check_settings(session: Session, fields: Fields, task: Task) -> None:
    """Raise Invalid if a change adds an unknown channel to a task, or a setting that an earlier release misreads."""
    if upgrade_errors := nodes.upgrade_errors(session, releases.used_by("task", fields)):
        raise errors.Invalid(errors=upgrade_errors)
    added = _new_channels(fields, task)
    if added and (problems := channel_errors(added, nodes.channels(session))):
        raise errors.Invalid(errors={"notify": {"channels": problems}})


def channel_errors(names: Sequence[str], known: Sequence[str]) -> list[str]:
    """Return a message for each unknown channel."""
    return [f"Unknown channel {name!r}. {_channel_advice(name, known)}" for name in names if name not in known]


def _channel_advice(typed: str, known: Sequence[str]) -> str:
    name = typed.lower().replace("-", "_")
    if name in known:
        return f"Write {name}."
    choice = f"Choose one of {', '.join(known)}, or set" if known else "Set"
    if not settings.CHANNEL_PATTERN.fullmatch(name):  # an administrator may paste the command
        name = "NAME"
    setting = f"{settings.CHANNEL_PREFIX}{name.upper()}"
    return f"{choice} {setting} for all beats and workers. {settings.command_hint(f'channels set {name}')}"


def _new_channels(fields: Fields, task: Task | None) -> list[str]:
    """Return the channels that a task does not have yet. It may keep channels that no longer exist."""
    kept = task.notify.get("channels", ()) if task and task.notify else ()
    return [name for name in (fields.get("notify") or {}).get("channels", ()) if name not in kept]


def restore_secrets(fields: Fields, task: Task) -> dict[str, Any]:
    """Replace masks that a client sent back with the stored secrets. Raise Invalid if one has no match."""
    stored = {name: getattr(task, name) for name in redaction.FIELDS if name in fields}
    restored = fill_masks(fields, stored)
    if lost := [name for name in stored if redaction.loses_secret(restored[name], stored[name])]:
        raise errors.Invalid(errors={name: [redaction.MASKED_MESSAGE] for name in lost})
    return restored


def fill_masks(fields: Fields, stored: Fields) -> dict[str, Any]:
    """Replace each masked value that matches the stored value at its place. Other masks stay."""
    restored = dict(fields)
    for name in ("kwargs", "message_headers"):
        if fields.get(name):
            restored[name] = _restore_value(fields[name], stored[name])
    if fields.get("args"):
        restored["args"] = _restore_args(fields["args"], stored["args"])
    return restored


def _restore_args(sent: Sequence[Any], stored: Sequence[Any]) -> list[Any]:
    """Restore each positional argument. One may look secret only after the others, as in `["--token", "abc"]`."""
    if redaction.MASK not in str(sent):
        return list(sent)
    shown, restored = redaction.mask(list(stored)), list(sent)
    for position, value in enumerate(stored[: len(sent)]):
        if is_equal(list(sent[max(0, position - 1) : position + 1]), shown[max(0, position - 1) : position + 1]):
            restored[position] = value
        else:
            restored[position] = _restore_value(sent[position], value)
    return restored


def _restore_value(sent: Any, stored: Any, name: str = "") -> Any:
    """Restore one value. A changed list keeps its masks, because its items cannot be matched with the stored ones."""
    if isinstance(sent, Mapping) and isinstance(stored, Mapping):
        return {key: _restore_value(inner, stored.get(key), str(key)) for key, inner in sent.items()}
    if sent == redaction.MASK and stored is not None and redaction.contains_mask(sent, name):
        return stored
    if redaction.MASK in str(sent) and is_equal(sent, redaction.mask(stored, name)):
        return stored
    return sent


def check(session: Session, calls: Sequence[Fields], shape_errors: Any) -> None:
    """Raise Invalid if a target, limit or channel is unknown, or if arguments do not fit it or contain masks."""
    if problems := find_errors(session, calls):
        raise errors.Invalid(errors=shape_errors(problems))


def find_errors(session: Session, calls: Sequence[Fields]) -> Mapping[int, Mapping[str, Any]]:
    """Return the errors that `check` would raise, by position."""
    parameters_by_target = _find_parameters(session, {call["target"] for call in calls})
    unknown_limits = limits.unknown_names(session, {call["limit"] for call in calls} - {None})
    channels = nodes.channels(session) if any(call["channels"] for call in calls) else []
    used_features = {call["features"] for call in calls}
    upgrade_errors = {features: nodes.upgrade_errors(session, features) for features in used_features}
    of_machines = cache(partial(offers.of_machines, session))
    finder = similar_targets.Finder(session)
    problems = {}
    for index, call in enumerate(calls):
        is_shown = rules.is_only_shown(call["sent_by"], call["message_headers"])
        problem = {} if is_shown else _call_errors(parameters_by_target, call, finder)
        if problem and of_machines():
            problem = _with_machines(problem, parameters_by_target, call, finder, of_machines())
        problem = {**problem, **message_options.find_errors(call)}
        if call["limit"] in unknown_limits:
            advice = "`punctual limits list` or GET /limits lists the limits."
            problem = {**problem, "limit": [f"Unknown limit {call['limit']!r}. {advice}"]}
        problem = {**problem, **upgrade_errors[call["features"]]}
        if unknown_channels := channel_errors(call["channels"], channels):
            problem = {**problem, "notify": {"channels": unknown_channels}}
        if problem:
            problems[index] = problem
    return problems


def _with_machines(
    problem: Fields,
    parameters_by_target: Mapping[str, Any],
    call: Fields,
    finder: similar_targets.Finder,
    machines: Sequence[Offer],
) -> Fields:
    """Accept a call if a joined machine has its secrets and permissions. Obstacles show if its queue lacks them."""
    if any(not _call_errors(parameters_by_target, call, finder, offer) for offer in machines):
        return {}
    extended: Fields = _mention_machines(problem)
    return extended


def _mention_machines(messages: Any) -> Any:
    if isinstance(messages, Mapping):
        return {name: _mention_machines(inner) for name, inner in messages.items()}
    advice = "For a task of a joined machine, run these commands there instead."
    return [f"{text} {advice}" if hints.ON_SERVER in text else text for text in messages]


def _find_parameters(session: Session, target_names: set[str]) -> dict[str, Any]:
    rows = shards.find_targets(session, target_names)
    allowed = {name: settings.load().allowed_queues(name) for name in target_names}
    # a worker of ours may have offered another target of this name before the other app did
    return {name: row.parameters for name, row in rows.items() if not allowed[name] or row.queue in allowed[name]}


def _target_advice(target: str, finder: similar_targets.Finder) -> str:
    if target == "shell.run":
        return SHELL_ADVICE
    sentences = []
    if project_targets.split(target):
        sentences.append(f"`punctual targets` lists the patterns of all projects. {rules.project_advice(target)}")
    elif validation.FUNCTION.fullmatch(target):
        sentences.append(call_hints.for_target(target))
    if similar := finder.find(target):
        return " ".join([f"Did you mean {similar}?", *sentences])
    if project_targets.split(target):
        return " ".join(sentences)
    return " ".join([*sentences, unknown_target_advice()])


def _call_errors(
    parameters_by_target: Mapping[str, Any], call: Fields, finder: similar_targets.Finder, machine: Offer | None = None
) -> Mapping[str, Any]:
    """Judge a call by the settings of this process, or by those of a joined machine."""
    target, args, kwargs = call["target"], call["args"], call["kwargs"]
    masks = {name: [redaction.MASKED_MESSAGE] for name, value in kwargs.items() if redaction.contains_mask(value, name)}
    if masks or redaction.contains_mask(args):
        return ({"kwargs": masks} if masks else {}) | (
            {"args": [redaction.MASKED_MESSAGE]} if redaction.contains_mask(args) else {}
        )
    if target not in parameters_by_target:
        if settings.load().external_queue(target):
            return {}  # its app is not connected, so only that app knows its targets
        return {"target": [f"Unknown target {target!r}. {_target_advice(target, finder)}"]}
    problems = validation.management_errors(target, args, kwargs)
    if (parameters := parameters_by_target[target]) is not None:
        names = [parameter["name"] for parameter in parameters]
        may_omit = call["may_omit"] and target not in rules.ALWAYS_COMPLETE
        problems = signatures.find_errors(target, parameters, args, kwargs, may_omit=may_omit)
        if target == "shell.run":
            problems = call_hints.add_whole_form(problems, kwargs, call["stored_call"])
        allows_private = machine is not None and machine.allows_private
        problems = problems or validation.find_errors(target, names, args, kwargs, allows_private=allows_private)
    return problems or placeholders.find_errors(target, args, kwargs, machine.secrets if machine else None)

"""A task in words: its call, schedule, settings and status. It may be a row or the draft of a form."""

import json
import re
import shlex
import textwrap
from collections.abc import Callable, Collection, Mapping, Sequence
from datetime import datetime, timedelta
from typing import Any, NamedTuple

from app import errors, schedules
from app.arguments import placeholders
from app.enums import Health, RunState
from app.messages import COMMAND, UPSTREAM_WAIT
from app.models import Task, TaskLike
from app.pipelines import awaited
from app.problems.problem import Problem
from app.queries import Outcomes, TaskHealth
from app.settings import load as load_settings
from app.tasks.warnings import losses
from punctual import CurrentRun, _time_limits, schedule_types
from punctual.text import masks
from web.ui import filters, rendering
from web.ui.fields import plain, scripts
from web.ui.fields.calls import REQUEST
from web.ui.rendering import blp

REPORTED_RUNS = {
    "failed": "A message for each failed run.",
    "with_output": "A message for each run with output.",
    "all": "A message for each run.",
}

OVERLAPS = {"skip": "Skip", "queue": "Wait", "cancel": "Cancel the previous run", "allow": "Start anyway"}
CATCHUPS = {"latest": "Run only the latest", "all": "Run all missed runs", "none": "Run none"}

WORDED_FIELDS = frozenset({
    "name", "description", "target", "queue", "priority", "limit", "max_runs", "jitter", "overlap", "catchup_policy",
    "catchup_window", "max_attempts", "max_lost", "backoff", "backoff_max", "backoff_jitter", "timeout", "expires",
    "message_priority", "sent_by", "pause_after_failures",
})  # fmt: skip
"""The plain fields that have a sentence on the pages, or need none. The line "More" names all others."""

CANNOT_RUN = "cannot_run"

MIN_SKIPPED = 3
"""Skipped runs from which a task counts as skipping, if they are also a third of its recent runs."""

MAX_CALL_LINE = 44
"""A longer call of a function gets a line for each argument."""


class Setting(NamedTuple):
    """One of the four lines that state a task's settings."""

    title: str
    text: str
    is_warning: bool = False


def _arguments(task: TaskLike) -> dict[str, Any]:
    return dict(zip(placeholders.ARGUMENTS.get(task.target, ()), task.args, strict=False)) | dict(task.kwargs)


@blp.app_template_filter()
def function_name(task: TaskLike) -> str | None:
    """Return the function that a task calls with its project's own Python."""
    return placeholders.function_of(task.target, task.args, task.kwargs)


@blp.app_template_filter()
def call_line(task: TaskLike) -> str:
    """Return the call on one line: `POST host/path`, the command, or the function. Evident secrets are masked."""
    arguments = _arguments(task)
    if task.target == REQUEST:
        url = masks.without_random_parts(str(arguments.get("url", "")))
        address = re.split("[?#]", url.split("://", 1)[-1])[0]
        return f"{arguments.get('method', 'GET')} {address.replace(f'/{masks.MASK}', '/…')}"
    if function := function_name(task):
        return function
    if task.target == COMMAND and isinstance(argv := arguments.get("argv"), list):
        script = scripts.texts_of(argv).get("command")
        if script:
            return masks.mask_text(re.sub(r"^#!.*\n\s*", "", script))
        return shlex.join(map(str, masks.mask(argv)))
    if task.target == UPSTREAM_WAIT and (keys := awaited.keys_of(task.kwargs)):
        return f"wait for {', '.join(keys)}"
    return str(task.target)


def suggested_name(task: TaskLike) -> str:
    """Return a name for a task. Names appear in logs, so it has no arguments that may be passwords."""
    line = call_line(task)
    if task.target == COMMAND and not function_name(task):
        start = re.match(r"[\w./-]+( (-[a-z]{1,3}|[a-z_./]+)(?= |$))?", line)
        return start[0][:80] if start else "command"
    return line[:80].strip()


@blp.app_template_filter()
def call_text(task: TaskLike, run: CurrentRun | None = None, *, is_masked: bool = True) -> str:
    """Return the whole call, with the values of `run` if one is given. May raise ValueError for it."""
    arguments = _arguments(task)
    if run and task.target in placeholders.ARGUMENTS:
        arguments = placeholders.fill_hidden(task.target, arguments, run)
    hide: Callable[[Any], Any] = masks.mask if is_masked else lambda value: value
    arguments = hide(arguments)
    try:
        if task.target == REQUEST:
            return _request_text(arguments)
        if function := function_name(task):
            call = arguments["call"]
            text = _function_text(function, call.get("args", []), call.get("kwargs", {}))
            return f"{text}\n\n{_command_text(arguments)}"
        if task.target == COMMAND:
            return _command_text(arguments)
        if isinstance(task.args, list):
            return _function_text(task.target, hide(task.args), hide(task.kwargs))
    except (LookupError, TypeError, AttributeError):  # an earlier release accepted arguments of any shape
        pass
    return filters.pretty(hide({"args": task.args, "kwargs": task.kwargs}))


def _command_text(arguments: Mapping[str, Any]) -> str:
    """Return a command as it is typed in a shell."""
    variables = [f"{name}={shlex.quote(str(value))}" for name, value in (arguments.get("env") or {}).items()]
    command = " ".join([*variables, shlex.join(map(str, arguments["argv"]))])
    return f"cd {shlex.quote(arguments['cwd'])} &&\n{command}" if arguments.get("cwd") else command


def _function_text(target: str, args: Sequence[Any], kwargs: Mapping[str, Any]) -> str:
    """Return the call of a function, with the values as JSON."""
    arguments = [*map(filters.pretty, args), *(f"{name}={filters.pretty(value)}" for name, value in kwargs.items())]
    line = f"{target}({', '.join(arguments)})"
    if len(line) <= MAX_CALL_LINE and "\n" not in line:
        return line
    lines = textwrap.indent(",\n".join(arguments), "  ")
    return f"{target}(\n{lines}\n)"


def _request_text(arguments: Mapping[str, Any]) -> str:
    headers, body = {**(arguments.get("headers") or {})}, arguments.get("body") or ""
    if arguments.get("json") is not None:
        body = json.dumps(arguments["json"], ensure_ascii=False)
        if "content-type" not in map(str.lower, headers):
            headers["Content-Type"] = "application/json"
    head = [
        f"{arguments.get('method', 'GET')} {arguments['url']}",
        *(f"(without {key})" if text is None else f"{key}: {text}" for key, text in headers.items()),
    ]
    return "\n".join([*head, "", body]).rstrip()


@blp.app_template_filter()
def schedule_text(task: Task) -> str:
    return describe(task.schedule, task.created_at)


def describe(schedule: Mapping[str, Any], now: datetime, zone: str | None = None) -> str:
    """Describe a schedule for a reader in this time zone. Name its own zone only if that differs."""
    zone = zone or rendering.zone().key
    try:
        parsed = schedules.parse(schedule, now=now)
        if isinstance(parsed, schedules.Once) and schedule["type"] == "once":
            return f"Once, on {filters.exact(parsed.at, zone).removesuffix(f' {zone}').removesuffix(':00')}"
        return schedules.describe(parsed, reader_zone=zone)
    except (errors.Invalid, ValueError, OverflowError):
        return "unreadable schedule"  # an older release may have accepted it


def time_limit(task: TaskLike) -> timedelta:
    """Return the time limit that applies first. A request has one of its own."""
    seconds = task.kwargs.get("timeout", _time_limits.REQUEST_TIMEOUT) if task.target == REQUEST else None
    if isinstance(seconds, int | float) and 0 < seconds < task.timeout.total_seconds():
        return timedelta(seconds=seconds)
    return task.timeout


def settings(
    task: Task, default_contacts: Sequence[str], *, names_queue: bool = True, deleted_limits: Collection[str] = ()
) -> dict[str, Setting]:
    """Return the four lines of settings."""
    overlap = f"{OVERLAPS[task.overlap]} if still running. After an outage, {CATCHUPS[task.catchup_policy].lower()}"
    window = f", up to {filters.duration(task.catchup_window)} old" if task.catchup_window is not None else ""
    if schedule_types.of(task.schedule).has_upstream:
        waits = task.catchup_policy == "all" and task.overlap == "skip"
        policy = OVERLAPS["queue" if waits else task.overlap]
        overlap, window = f"{policy} if still running. After an outage, run however late", ""
    expires = f" Runs must start within {filters.duration(task.expires)}." if task.expires is not None else ""
    if schedule_types.of(task.schedule).is_on_demand:
        overlap, window = "Manual runs start even if another one is still running", ""
    return {
        "failure": Setting("If it fails", _failure(task)),
        "notify": _notify(task.notify, default_contacts),
        "overlap": Setting("Overlap, missed runs", f"{overlap}{window}.{expires}"),
        "more": Setting("More", _more(task, deleted_limits, names_queue=names_queue)),
    }


def _failure(task: Task) -> str:
    if task.target == UPSTREAM_WAIT and awaited.keys_of(task.kwargs or {}):
        return f"Its tasks must succeed within {filters.duration(task.timeout)}. No retry."
    waits = f"{filters.duration(task.backoff)} to {filters.duration(task.backoff_max)} apart"
    expect = task.kwargs.get("expect")
    statuses = " or ".join(map(str, expect)) if expect and isinstance(expect, list) else "2xx"
    duty = f"respond with {statuses}" if task.target == REQUEST else "finish"
    if task.target == COMMAND and expect:
        duty = f"exit with code {statuses}"
    skip_on = task.kwargs.get("skip_on") if task.target == COMMAND else None
    single = "Retries only if the function asks for it." if task.celery_retries else "No retry."
    sentences = [
        f"{task.max_attempts} attempts, {waits}." if task.max_attempts > 1 else single,
        f"It must {duty} within {filters.duration(time_limit(task))}.",
        skip_on and isinstance(skip_on, list) and f"Code {' or '.join(map(str, skip_on))} means nothing to do.",
        _interruption(task),
        task.pause_after_failures and f"Pauses after {filters.count(task.pause_after_failures, 'failure')} in a row.",
    ]
    return " ".join(each for each in sentences if each)


def _interruption(task: Task) -> str:
    if task.max_lost is None:
        if load_settings().external_queue(task.target):  # it depends on whether the app is connected
            return ""
        return "After a crash or a server stop, a run may start again, unless “Repeats after a crash” is 0."
    if task.max_lost == 0:
        return "A crash or a server stop counts as a failed attempt."
    return f"{filters.count(task.max_lost, 'repeat')} after a crash. After a server stop, a run starts again."


def _notify(notify: Mapping[str, Any] | None, default_contacts: Sequence[str]) -> Setting:
    setting = _contacts(notify, default_contacts)
    if notify and notify.get("slow_after"):
        slow_after = filters.duration(timedelta(seconds=notify["slow_after"]))
        return setting._replace(text=f"{setting.text} A run counts as late if it takes longer than {slow_after}.")
    return setting


def _contacts(notify: Mapping[str, Any] | None, default_contacts: Sequence[str]) -> Setting:
    reported = REPORTED_RUNS.get((notify or {}).get("runs", ""))
    if notify and not notify["on"] and not reported:
        return Setting("Notify", "Nobody is notified.")
    contacts = losses.contacts(notify or {}) or default_contacts
    if not contacts:
        return Setting("Notify", "Nobody is notified. No default contacts are set.", is_warning=True)
    if notify and not notify["on"]:
        return Setting("Notify", f"{', '.join(contacts)}. {reported} No messages about incidents.")
    text = ", ".join(contacts) + (f", if {', '.join(notify['on'])}." if notify else ".")
    if notify and reported and notify["email"] and default_contacts and not (notify["webhook"] or notify["channels"]):
        text += " The default contacts also get the alerts."
    if notify and notify.get("after_failures", 1) > 1:
        text += f" Failures only after {notify['after_failures']} in a row."
    remind_after = (notify or {}).get("remind_after")
    if remind_after == 0:
        text += " No reminders."
    elif remind_after:
        text += f" Reminders every {filters.duration(timedelta(seconds=remind_after))}."
    return Setting("Notify", f"{text} {reported}" if reported else text)


def _more(task: TaskLike, deleted_limits: Collection[str], *, names_queue: bool) -> str:
    zone = rendering.zone().key
    limit = f"limit {task.limit}" + " (deleted)" * (task.limit in deleted_limits)
    parts = [
        f"Queue {task.queue}, priority {task.priority}" if names_queue else f"Priority {task.priority}",
        limit if task.limit else "no limit",
        task.jitter and f"jitter up to {filters.duration(task.jitter)}",
        task.starts_at and f"from {filters.exact(task.starts_at, zone)}",
        f"until {filters.exact(task.ends_at, zone)}" if task.ends_at else "no end date",
        task.max_runs and f"{task.run_count:,} of {filters.count(task.max_runs, 'run')}",
        task.sent_by == "app" and "sent by its app",
        task.message_priority is not None and f"message priority {task.message_priority}",
        task.message_headers and f"message headers {_headers(task.message_headers)}",
        *further_settings(task),
    ]
    return ", ".join(str(part) for part in parts if part) + "."


def further_settings(task: TaskLike) -> list[str]:
    """Name the plain fields outside of WORDED_FIELDS, if they differ from their defaults."""
    parts = []
    for field in plain.FIELDS.values():
        if field.name in WORDED_FIELDS:
            continue
        value = getattr(task, field.name)
        if value != field.default:
            parts.append(f"{field.label.lower()}: {_value_text(value)}")
    return parts


def _value_text(value: Any) -> str:
    if isinstance(value, bool):
        return "yes" if value else "no"
    if isinstance(value, timedelta):
        return filters.duration(value)
    return filters.plain(value)


def _headers(headers: Mapping[str, Any]) -> str:
    return json.dumps(masks.mask(headers), ensure_ascii=False)


@blp.app_template_filter()
def health_status(health: TaskHealth) -> str:
    """Return the status that incidents and obstacles give a task. In the API, `healthy` ignores obstacles."""
    if health.obstacles and health.status in {Health.HEALTHY, Health.LATE}:
        return CANNOT_RUN
    return health.status


def status(task: Task, task_health: TaskHealth, last_runs: Outcomes, outages: Sequence[Problem]) -> str:
    """Return the status on the pages."""
    health, states = health_status(task_health), last_runs.states
    if health != Health.HEALTHY:
        return health
    if task.limit and set(states[-3:]) == {RunState.PENDING}:
        return "waiting"
    if last_runs.left_out >= max(MIN_SKIPPED, len(states) / 3):
        return "skipping"
    if any(outage.stops(task) for outage in outages):
        health = "stopped"
    if not schedule_types.of(task.schedule).has_slots:  # it may wait for longer than its runs are kept
        return health
    executed = sum(map(states.count, (RunState.SUCCEEDED, RunState.FAILED, RunState.SKIPPED))) - last_runs.left_out
    return health if executed or task.run_count > 1 else "new"

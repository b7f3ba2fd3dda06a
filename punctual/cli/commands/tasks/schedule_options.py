"""The options of a schedule, and the JSON that they stand for."""

import re
from collections.abc import Callable
from contextlib import suppress
from datetime import datetime, timedelta
from typing import Any, TypeVar

import click

from punctual.cli import meanings, param_types, times
from punctual.cli.meanings import Meaning
from punctual.types import Json

Function = TypeVar("Function", bound=Callable[..., Any])

KINDS = ("cron", "every", "at", "rrule", "now", "after", "manual")
RULES = ("cron", "rrule")
"""The kinds with a time zone and a calendar."""

PARTS = {
    "timezone": RULES,
    "also": ("cron",),
    "calendar": RULES,
    "on_closed": RULES,
    "working_day": RULES,
    "starts": ("rrule",),
    "anchor": ("every",),
    "from_end": ("every",),
    "on": ("after",),
}
"""The options for one field of a schedule, and the kinds that have it. Each kind but `every` is also a `type`."""

REMOVABLE = ("also", "calendar", "working_day")
"""The parts that the value `none` removes."""

CALENDAR_PARTS = ("calendar", "on_closed", "working_day")

TIMEZONE_HELP = (
    "Time zone of --cron and --rrule, by default UTC, and of times without an offset, by default that of this machine."
)


def add_all(function: Function) -> Function:
    """Add the options for all kinds and parts."""
    for option in reversed(
        (
            click.option("--cron", metavar="EXPRESSION", help="Run whenever this cron expression matches."),
            click.option(
                "--every", type=param_types.DURATION, metavar="DURATION", help="Run at this interval: 90s, 5m, 2h, 1d."
            ),
            click.option(
                "--anchor",
                type=param_types.FUTURE_TIME,
                metavar="TIME",
                help="First scheduled time of --every, from which the intervals count. It may be in the past. "
                "Default: now.",
            ),
            click.option(
                "--from-end/--no-from-end",
                default=None,
                help="Wait for the interval of --every after the end of each run. Default: a fixed rate.",
            ),
            click.option(
                "--at",
                type=param_types.RUN_TIME,
                metavar="TIME",
                help='Run once, at a time such as "tomorrow 07:00", or after a duration such as 30m.',
            ),
            click.option("--now", is_flag=True, help="Run once, immediately."),
            click.option(
                "--manual", is_flag=True, help="No schedule: run only manually, as with `punctual tasks run`."
            ),
            click.option("--after", metavar="TASK", help="Run after each run of this upstream task."),
            click.option(
                "--on",
                type=click.Choice(["succeeded", "failed", "ended"]),
                help="Required outcome of the upstream run. Default: succeeded.",
            ),
            click.option("--rrule", metavar="RULE", help="Run by this recurrence rule (RFC 5545)."),
            click.option("--starts", metavar="TIME", help="Start of an --rrule, in the rule's time zone."),
            click.option("--timezone", metavar="ZONE", is_eager=True, callback=times.note_zone, help=TIMEZONE_HELP),
            add_for_rules,
        )
    ):
        function = option(function)
    return function


def add_for_rules(function: Function) -> Function:
    """Add the options for further expressions and for a calendar."""
    for option in reversed(
        (
            click.option(
                "--also",
                metavar="EXPRESSION",
                multiple=True,
                help="An additional cron expression. Can be repeated. `none` removes them.",
            ),
            click.option(
                "--calendar", metavar="NAME", help="Run only on the working days of this calendar. `none` removes it."
            ),
            click.option(
                "--on-closed",
                type=click.Choice(["skip", "next", "previous"]),
                help="Skip a run on a closed day, or move it to a working day. Default: skip.",
            ),
            click.option(
                "--working-day",
                metavar="N",
                callback=_working_day,
                help="Run only on this working day of each month, such as 3, or -1 for the last. `none` removes it.",
            ),
        )
    ):
        function = option(function)
    return function


def _working_day(_ctx: click.Context, _param: click.Parameter, text: str | None) -> int | str | None:
    if not text or text == "none":
        return text
    if not re.fullmatch(r"-?[1-9][0-9]?", text):
        raise click.BadParameter(f"{text!r} is not a number such as 3, or -1 for the last working day.")
    return int(text)


def new(options: Json, zone: str = "UTC") -> Json | None:
    """Return the schedule from the options, or None if there is none. `zone` is its zone without --timezone."""
    kind = _kind(options)
    _check_parts(options, kind)
    return _SCHEDULES[kind](options) | parts(options) | _start(options, zone) if kind else None


def needs_present(options: Json) -> bool:
    """Return whether the options mean something only together with the present schedule."""
    return _kind(options) in RULES or has_only_parts(options)


def has_only_parts(options: Json) -> bool:
    """Return whether the options name parts of a schedule, but not its kind."""
    return _kind(options) is None and bool(parts(options))


def changed(options: Json, present: Json) -> Json:
    """Return the change to a schedule. The server keeps the omitted parts, but only if the type stays."""
    zone = present.get("timezone", "UTC")
    schedule = new(options, zone) if _kind(options) else None
    if schedule is None:
        kind = "every" if present["type"] == "interval" else present["type"]
        _check_parts(options, kind, f" This task's schedule has the type {present['type']}.")
        return {"type": present["type"]} | parts(options) | _start(options, zone)
    if schedule["type"] == present["type"]:
        return schedule
    kept = {name: value for name, value in present.items() if schedule["type"] in PARTS.get(name, ())}
    if schedule.get("calendar", "") is None:
        kept = {name: value for name, value in kept.items() if name not in CALENDAR_PARTS}
    # a schedule either moves slots or selects a working day
    if schedule.get("working_day"):
        kept.pop("on_closed", None)
    if schedule.get("on_closed", "skip") != "skip":
        kept.pop("working_day", None)
    return kept | schedule


def with_anchor(options: Json, schedule: Json | None, present: Json) -> Json | None:
    """Decide whether --starts-at is the first slot of an interval, or only leaves out the slots before it."""
    start = options["starts_at"]
    result = present | (schedule or {})
    if not start or options["anchor"] or result.get("type") != "interval" or _is_slot(result, start):
        return schedule
    anchor = result.get("anchor", "now")
    found = [
        Meaning(
            f"no run before that time, with intervals counted from {anchor}",
            f"--starts-at {start} --anchor {anchor}",
        ),
        Meaning("a first run at that time", f"--anchor {start}", start),
    ]
    if meanings.choose(click.get_current_context(), "--starts-at of an interval", found):
        return (schedule or {}) | {"type": "interval", "anchor": start}
    return schedule


def _is_slot(interval: Json, time_: str) -> bool:
    if "anchor" in interval:
        with suppress(ValueError, TypeError, ArithmeticError):  # the server rejects such a time or interval
            distance = datetime.fromisoformat(time_) - datetime.fromisoformat(interval["anchor"])
            return distance >= timedelta(0) and not distance % timedelta(seconds=interval["every"])
    return False


def parts(options: Json) -> Json:
    """Return the fields of a schedule that have their own options."""
    given = {name: options[name] for name in PARTS if options.get(name) or options.get(name) is False}
    has_local_time = any(isinstance(value, times.FromLocal) for value in options.values())
    has_delay = bool(options.get("at")) and param_types.is_duration(options["at"])
    if (has_local_time or has_delay) and _kind(options) not in RULES:
        given.pop("timezone", None)  # it is the zone of that time
    return given | {name: None for name in REMOVABLE if given.get(name) in ("none", ("none",))}


def _start(options: Json, zone: str) -> Json:
    """Read --starts in the zone of its rule, because the rule takes its day and its time of day from the start."""
    if not options["starts"]:
        return {}
    time_type = param_types.Time(default_zone=zone)
    return {"starts": time_type.convert(options["starts"], click.Option(["--starts"]), click.get_current_context())}


def _kind(options: Json) -> str | None:
    kinds = [kind for kind in KINDS if options.get(kind)]
    if len(kinds) > 1:
        raise click.UsageError(f"--{kinds[0]} and --{kinds[1]} cannot be combined.")
    return kinds[0] if kinds else None


def _check_parts(options: Json, kind: str | None, context: str = "") -> None:
    for name in parts(options):
        if kind not in PARTS[name]:
            required = " or ".join(f"--{each}" for each in PARTS[name])
            if name == "timezone":
                required += ", or a time without an offset"
            raise click.UsageError(f"--{name.replace('_', '-')} requires {required}.{context}")


def text(text_: str, timezone: str | None) -> Json:
    """Parse a schedule: JSON of any type, or a cron expression."""
    if text_.lstrip().startswith("{"):
        if timezone:
            raise click.UsageError("--timezone requires a cron expression. JSON contains its own time zone.")
        schedule_: Json = param_types.OBJECT.convert(text_, None, None)
        return schedule_
    return {"type": "cron", "expression": text_} | parts({"timezone": timezone})


def _once(options: Json) -> Json:
    """Build a one-time schedule. A duration is sent as such, because this machine's clock may be wrong."""
    if param_types.is_duration(options["at"]):
        return {"type": "once", "in": param_types.DURATION.convert(options["at"], None, None)}
    return {"type": "once", "at": options["at"]}


_SCHEDULES: dict[str, Callable[[Json], Json]] = {
    "cron": lambda options: {"type": "cron", "expression": options["cron"]},
    "every": lambda options: {"type": "interval", "every": options["every"]},
    "at": _once,
    "rrule": lambda options: {"type": "rrule", "rule": options["rrule"]},
    "after": lambda options: {"type": "after", "task": options["after"]},
    "now": lambda _: {"type": "now"},
    "manual": lambda _: {"type": "manual"},
}

"""Build the JSON of a task from the options of `tasks create` and `tasks change`."""

from collections.abc import Callable

import click

from punctual.cli import param_types
from punctual.types import Json

KINDS = ("cron", "every", "at", "rrule", "now")
KINDS_WITH_TIMEZONE = ("cron", "rrule")
UNCHANGED_OPTIONS = (
    "name",
    "description",
    "target",
    "args",
    "kwargs",
    "queue",
    "priority",
    "limit",
    "timeout",
    "expires",
    "overlap",
    "max_runs",
    "starts_at",
    "ends_at",
)


def task(options: Json) -> Json:
    """Return the fields of a task from the file and the options. Options override the file."""
    fields = param_types.read_object(options["file"]) if options["file"] else {}
    option_fields = {name: options[name] for name in UNCHANGED_OPTIONS if options[name] is not None}
    if options.get("labels"):
        option_fields["labels"] = dict(options["labels"])
    schedule_ = schedule(options)
    if schedule_:
        option_fields["schedule"] = schedule_
    return fields | option_fields | dict(options["fields"])


def change(options: Json) -> Json:
    """Return the changed fields. Raise UsageError if there are none."""
    changes = task(options)
    if not changes:
        raise click.UsageError("Nothing to change. Use an option such as --cron EXPRESSION, or --file.")
    return changes


def schedule(options: Json) -> Json | None:
    """Return the schedule from the options, or None if there is none."""
    kinds = [kind for kind in KINDS if options[kind]]
    if len(kinds) > 1:
        raise click.UsageError(f"--{kinds[0]} and --{kinds[1]} cannot be combined.")
    kind = kinds[0] if kinds else None
    if options["timezone"] and kind not in KINDS_WITH_TIMEZONE:
        raise click.UsageError("--timezone requires --cron or --rrule. Other times have an offset.")
    if options["starts"] and kind != "rrule":
        raise click.UsageError("--starts requires --rrule.")
    return _SCHEDULES[kind](options) if kind else None


def text(text_: str, timezone: str | None) -> Json:
    """Parse a schedule: JSON of any type, or a cron expression."""
    if text_.lstrip().startswith("{"):
        if timezone:
            raise click.UsageError("--timezone requires a cron expression. JSON contains its own time zone.")
        schedule_: Json = param_types.OBJECT.convert(text_, None, None)
        return schedule_
    return _cron({"cron": text_, "timezone": timezone})


def _cron(options: Json) -> Json:
    return {"type": "cron", "expression": options["cron"]} | _zone(options)


def _once(options: Json) -> Json:
    """Build a one-time schedule. A duration is sent as such, because this machine's clock may be wrong."""
    if param_types.is_duration(options["at"]):
        return {"type": "once", "in": param_types.DURATION.convert(options["at"], None, None)}
    return {"type": "once", "at": options["at"]}


def _rrule(options: Json) -> Json:
    starts = {"starts": options["starts"]} if options["starts"] else {}
    return {"type": "rrule", "rule": options["rrule"]} | starts | _zone(options)


def _zone(options: Json) -> Json:
    return {"timezone": options["timezone"]} if options["timezone"] else {}


_SCHEDULES: dict[str, Callable[[Json], Json]] = {
    "cron": _cron,
    "every": lambda options: {"type": "interval", "every": options["every"]},
    "at": _once,
    "rrule": _rrule,
    "now": lambda _: {"type": "now"},
}

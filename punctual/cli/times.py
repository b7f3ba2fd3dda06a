"""Show times in a time zone: that of `--timezone`, or else that of this machine."""

import os
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from pathlib import Path
from zoneinfo import ZoneInfo, ZoneInfoNotFoundError

import click

ZONE = "punctual.timezone"
"""The key of the value of --timezone in the context."""

UNITS = (("y", 365 * 86_400), ("d", 86_400), ("h", 3600), ("m", 60), ("s", 1))
WEEKDAY_RANGE = 6
"""Times within this number of days from now are shown with their weekday instead of their date."""


class FromLocal(str):
    """A time that was typed without an offset."""

    __slots__ = ()


def option() -> click.Option:
    """Return the option --timezone for a command without a schedule."""
    return click.Option(
        ["--timezone"],
        metavar="ZONE",
        is_eager=True,
        expose_value=False,
        callback=_check_zone,
        help="Time zone of times without an offset, and of the times on a terminal. Default: that of this machine.",
    )


def note_zone(ctx: click.Context, _param: click.Parameter, name: str | None) -> str | None:
    """Keep the value of --timezone for the other options. The option must be eager."""
    ctx.meta[ZONE] = name
    return name


def _check_zone(ctx: click.Context, param: click.Parameter, name: str | None) -> None:
    if name:
        try:
            _zone(name)
        except ValueError as exc:
            raise click.BadParameter(str(exc)) from None
    note_zone(ctx, param, name)


def _zone(name: str) -> ZoneInfo:
    try:
        return ZoneInfo(name)
    except (ZoneInfoNotFoundError, ValueError, OSError):
        raise ValueError(f"{name!r} is not a time zone such as Europe/Berlin.") from None


def zone(ctx: click.Context | None, default: str | None = None) -> ZoneInfo | None:
    """Return the zone of --timezone, `default` or TZ, or None for that of the system. May raise ValueError."""
    if name := (ctx and ctx.meta.get(ZONE)) or default:
        return _zone(name)
    # by name, because the system may lack the zone's file and then uses UTC
    with suppress(ValueError):
        return _zone(os.environ.get("TZ", "").removeprefix(":"))
    return None


def machine_zone_name() -> str:
    """Return the name of this machine's zone, which may be empty or unknown."""
    name = os.environ.get("TZ", "").removeprefix(":")
    with suppress(OSError):
        name = name or str(Path("/etc/localtime").resolve()).partition("/zoneinfo/")[2]
    return name


def utc_note() -> str | None:
    """Return the note for a schedule in UTC, unless this machine's clock shows UTC in summer and in winter."""
    now = datetime.now(UTC)
    if not any(_local(now + timedelta(days=days)).utcoffset() for days in (0, 91, 182, 273)):
        return None
    name = machine_zone_name()
    try:
        _zone(name)
    except ValueError:
        name = "ZONE"
    return f"note: The schedule uses UTC. For this machine's time, add --timezone {name}."


def _local(time_: datetime, default_zone: str | None = None) -> datetime:
    with suppress(OverflowError, ValueError):  # a time near the year 1 or 9999
        return time_.astimezone(zone(click.get_current_context(silent=True), default_zone))
    return time_


def exact(text: str, default_zone: str | None = None) -> str:
    """Format a time of the API with date, seconds and zone, and its distance from now."""
    return f"{_local(datetime.fromisoformat(text), default_zone):%a %Y-%m-%d %H:%M:%S %Z} ({relative(text)})"


def brief(text: str) -> str:
    """Format a time of the API with as much of its date as is needed: 08:30, Mon 08:30 or 2027-01-01 08:30."""
    time_, now = _local(datetime.fromisoformat(text)), _local(datetime.now(UTC))
    days = abs((time_.date() - now.date()).days)
    if days == 0:
        return f"{time_:%H:%M}"
    return f"{time_:%a %H:%M}" if days <= WEEKDAY_RANGE else f"{time_:%Y-%m-%d %H:%M}"


def clock(text: str) -> str:
    return f"{_local(datetime.fromisoformat(text)):%H:%M:%S}"


def relative(text: str) -> str:
    """Format the distance of a time from now: in 2h, or 5m ago."""
    seconds = (datetime.fromisoformat(text) - datetime.now(UTC)).total_seconds()
    for unit, size in UNITS:
        if abs(seconds) >= size * (2 if unit in "yd" else 1):  # 36h is more exact than 1d
            distance = f"{round(abs(seconds) / size)}{unit}"
            return f"in {distance}" if seconds > 0 else f"{distance} ago"
    return "now"


def duration(seconds: float) -> str:
    """Format seconds as options accept them: 250ms, 1.5s or 1h30m."""
    if seconds < 1:
        return f"{seconds * 1000:.0f}ms"
    if seconds < 60:  # noqa: PLR2004 - a minute
        return f"{seconds:.3g}s"
    rest, parts = round(seconds), []
    for unit, size in UNITS[1:]:
        count, rest = divmod(rest, size)
        if count:
            parts.append(f"{count}{unit}")
    return "".join(parts)

"""The option --slot of `tasks skip` and `tasks unskip`, which takes a time or a day."""

from collections.abc import Iterator
from contextlib import contextmanager, suppress
from datetime import UTC, datetime
from typing import Any
from zoneinfo import ZoneInfo

import click

from punctual.cli import bare_numbers, param_types, times, typed_times
from punctual.cli.console import Console
from punctual.cli.errors import CliError
from punctual.errors import Rejected
from punctual.types import Task

MAX_LISTED = 100
"""The most coming slots that the server lists."""


class Day(str):
    """A day as it was typed. Its start depends on the zone of the task."""

    __slots__ = ()


class SlotTime(param_types.Time):
    """A time, or a `Day`."""

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> str:
        now = datetime.now(UTC)
        text = bare_numbers.with_hyphens(str(value), now)
        if typed_times.is_day(text):
            with suppress(ValueError):  # the base class reports it
                if typed_times.parse(text, now, times.zone(ctx), is_future=True):
                    return Day(text)
        return super().convert(value, param, ctx)


SLOT = SlotTime()


def choose(console: Console, task: str, slot: str | None, *, is_skipped: bool) -> str | None:
    """Return the slot of a day in the zone of --timezone, of the task, or of this machine. Any other value stays."""
    if not isinstance(slot, Day):
        return slot
    found = console.api.get_task(task)
    own_zone = found["schedule"].get("timezone")
    try:
        zone = times.zone(click.get_current_context(), own_zone)
        start = typed_times.parse(slot, datetime.now(UTC), zone, is_future=True)
    except ValueError as exc:
        raise CliError(f"--slot: {exc}") from None
    assert start is not None
    chosen = _slot_of_day(console, found, start, zone, is_skipped=is_skipped)
    console.say(f"note: --slot is {times.exact(chosen, own_zone)}")
    return chosen


def _slot_of_day(console: Console, found: Task, start: datetime, zone: ZoneInfo | None, *, is_skipped: bool) -> str:
    """Return the only slot of a day. Return its start if that is a slot, or if no slot is known."""
    known = [each["slot"] for each in found.get("skips", ())]
    coming = [] if is_skipped else console.api.get(f"/tasks/{found['id']}/upcoming", {"count": MAX_LISTED})["slots"]
    by_time = {datetime.fromisoformat(each).astimezone(zone): each for each in known + coming}
    on_day = {time: each for time, each in by_time.items() if time.date() == start.date()}
    if not on_day or start in on_day:
        return start.isoformat()
    first = min(on_day)
    may_have_more = len(coming) == MAX_LISTED and coming[-1] in on_day.values()
    if len(on_day) > 1 or may_have_more:
        example = f'"{first:%Y-%m-%d %H:%M}"'
        if zone:  # a time of day is otherwise read in the zone of this machine
            example += f" --timezone {zone.key}"
        raise CliError(f"--slot: This day may have several slots. Add the time, as in {example}.")
    return str(on_day[first])


@contextmanager
def explain_zone(console: Console, slot: str | None) -> Iterator[None]:
    """Mention --timezone if the server rejects a slot that was read in this machine's zone."""
    try:
        yield
    except Rejected as exc:
        is_implied = isinstance(slot, times.FromLocal) and not click.get_current_context().meta.get(times.ZONE)
        if is_implied and "slot" in exc.errors:
            console.say("note: --slot was read in the time zone of this machine. --timezone chooses another one.")
        raise

"""The option --slot of `tasks skip` and `tasks unskip`, which takes a time or a day."""

from collections.abc import Iterator
from contextlib import contextmanager, suppress
from datetime import UTC, datetime
from typing import Any

import click

from punctual.cli import param_types, times, typed_times
from punctual.cli.console import Console
from punctual.cli.errors import CliError
from punctual.errors import Rejected

MAX_LISTED = 100
"""The most coming slots that the server lists."""


class Day(times.FromLocal):
    """The start of a day that was typed without a time of day."""

    __slots__ = ()


class SlotTime(param_types.Time):
    """A time, or a `Day`."""

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> str:
        if typed_times.is_day(str(value)):
            with suppress(ValueError):  # the base class reports it
                if start := typed_times.parse(str(value), datetime.now(UTC), times.zone(ctx), is_future=True):
                    return Day(start.isoformat())
        return super().convert(value, param, ctx)


SLOT = SlotTime()


def choose(console: Console, task: str, slot: str | None, *, is_skipped: bool) -> str | None:
    """Return the only slot of a day. Any other value stays, and so does a day that has a slot at its start."""
    if not isinstance(slot, Day):
        return slot
    start, zone = datetime.fromisoformat(slot), times.zone(click.get_current_context())
    found = console.api.get_task(task)
    known = [each["slot"] for each in found.get("skips", ())]
    coming = [] if is_skipped else console.api.get(f"/tasks/{found['id']}/upcoming", {"count": MAX_LISTED})["slots"]
    by_time = {datetime.fromisoformat(each).astimezone(zone): each for each in known + coming}
    on_day = {time: each for time, each in by_time.items() if time.date() == start.date()}
    if not on_day or start in on_day:
        return slot
    first = min(on_day)
    may_have_more = len(coming) == MAX_LISTED and coming[-1] in on_day.values()
    if len(on_day) > 1 or may_have_more:
        raise CliError(f'--slot: This day may have several slots. Add the time, as in "{first:%Y-%m-%d %H:%M}".')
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

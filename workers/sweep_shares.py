"""Decides which unclaimed runs a worker takes from PostgreSQL. Reads no database and no clock."""

from collections.abc import Callable, Mapping, Sequence
from datetime import datetime, timedelta
from typing import NamedTuple

from app.dispatch.sweep import Line, Share

OVERDUE_AFTER = timedelta(seconds=2)
"""Time after its sending from which an unclaimed run is overdue. It is shorter than `outbox.SEND_TIMEOUT`, so that a
run which the broker refuses again and again becomes overdue between two tries."""

YIELD_AFTER = timedelta(seconds=0.5)
"""Time for which a run must have waited before runs of a lower priority wait for it."""

MAX_RUNS = 2_000
"""Maximum number of runs to take from a line at once."""


class Room(NamedTuple):
    """What the pool or the event loops of a worker can accept."""

    messages: int
    delivered_until: Mapping[str, datetime]
    """For each queue with a backlog, when the message was sent that the broker delivered last.

    A run that was sent later has not had its turn, and is not overdue. Otherwise the sweep would repeat the broker's
    work for each run of a burst.
    """


def choose(lines: Sequence[Line], room: Room, runs_per_message: Callable[[str], int]) -> dict[Line, Share]:
    """Share the room among the overdue lines. `lines` are in the order of `sweep.find_lines`."""
    top_priorities: dict[str, int] = {}
    overdue: dict[Line, datetime] = {}
    for line in lines:
        if line.now - line.first_sent_at < YIELD_AFTER:
            continue
        if line.priority < top_priorities.setdefault(line.queue, line.priority):
            continue
        sent_by = min(line.now, room.delivered_until.get(line.queue, line.now)) - OVERDUE_AFTER
        if line.first_sent_at <= sent_by and len(overdue) < room.messages:
            overdue[line] = sent_by
    shares = {}
    for line, sent_by in overdue.items():
        messages = room.messages // len(overdue)
        shares[line] = Share(min(MAX_RUNS, messages * runs_per_message(line.target)), sent_by)
    return shares

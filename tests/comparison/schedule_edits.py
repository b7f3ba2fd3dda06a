"""The table of edits at run time: the app's own beat against `punctual.celery:Scheduler`.

It needs two beats instead of two workers, so `acceptance/test_app_schedules.py` runs it, with `strangers/agenda.py`.
"""

import itertools
import time
from typing import NamedTuple

EVERY = 2
RECURRING = {"every": EVERY}


class Edit(NamedTuple):
    before: dict | None
    """The entry before the beats start."""
    action: str
    options: dict
    texts: set[str]
    """The arguments of the calls that stock Celery sends after the edit."""


ROWS = {
    "unchanged": Edit(RECURRING, "show", {}, {""}),
    "created": Edit(None, "create", RECURRING, {""}),
    "enabled": Edit(RECURRING | {"enabled": False}, "change", {"enabled": True}, {""}),
    "new arguments": Edit(RECURRING, "change", {"text": "new"}, {"new"}),
    "disabled": Edit(RECURRING, "change", {"enabled": False}, set()),
    "deleted": Edit(RECURRING, "delete", {}, set()),
    "renamed": Edit(RECURRING, "change", {"new_name": "another name"}, {""}),
    "one-time": Edit(None, "create", {"after": 3}, set()),
}


def prepare(agenda):
    for case, row in ROWS.items():
        if row.before:
            agenda.edit("create", case, **row.before)


def edit(agenda):
    for case, row in ROWS.items():
        agenda.edit(row.action, case, **row.options)


def time_of(call):
    """Return the slot of a call. The app's own beat names none, so its calls count when they are executed."""
    return call["slot"] or call["at"]


def observe(agenda, since):
    """Return the different calls of each case from a time on, or None until each expected case has had two."""
    seen = {}
    for case, row in ROWS.items():
        calls = [call for call in agenda.calls(case) if time_of(call) >= since]
        if row.texts and len(calls) < 2:
            return None
        seen[case] = {(call["text"], repr(sorted(call["headers"].items()))) for call in calls}
    return seen


def check_rhythm(agenda, began, since):
    """Fail if a case was called more often than it was due since `began`. The edits have taken effect at `since`."""
    for case in ROWS:
        calls = agenda.calls(case)
        slots = sorted(call["slot"] for call in calls if call["slot"])
        # only the number, because a busy worker may execute two calls at once
        assert len(calls) - len(slots) <= (time.time() - began) // EVERY + 1, calls
        if case == "renamed":  # RedBeat needs two steps, and a reading between them finds a deleted entry
            slots = [slot for slot in slots if slot >= since]
        assert all(later - earlier >= EVERY for earlier, later in itertools.pairwise(slots)), calls

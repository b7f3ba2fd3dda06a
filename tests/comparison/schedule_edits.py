"""The table of edits at run time: the app's own beat against `punctual.celery:Scheduler`.

It needs two beats instead of two workers, so `acceptance/test_app_schedules.py` runs it, with `strangers/agenda.py`.
"""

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


def observe(agenda, since, until):
    """Return the different calls of each case in a period. Fail if a case was called more often than it was due."""
    seen = {}
    for case in ROWS:
        calls = [call for call in agenda.calls(case) if since <= (call["slot"] or call["at"]) < until]
        assert len(calls) <= (until - since) // EVERY + 1, calls
        seen[case] = {(call["text"], repr(sorted(call["headers"].items()))) for call in calls}
    return seen

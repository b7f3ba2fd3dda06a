"""A calendar named `c`, tasks that use it, and a clock that moves through March 2021."""

from datetime import UTC, datetime, timedelta

import pytest

from app import db
from app.models import Node
from app.monitoring import releases
from app.tasks.calendars import calendar_days, calendars
from beat.chores import upkeep
from support.firing import make, now, recorded

MONDAY = datetime(2021, 3, 1, tzinfo=UTC)
"""The tests move PostgreSQL's clock through this month."""
DAY, HOUR = timedelta(days=1), timedelta(hours=1)
WEEK = list(calendar_days.WEEKDAYS)
EVERY_SLOT = {"overlap": "allow", "catchup": {"policy": "all", "window": 30 * DAY}}


def at(day, hour=9):
    return MONDAY + (day - 1) * DAY + hour * HOUR


@pytest.fixture
def travel(set_clock):
    def go(day, hour=9):
        set_clock(f"timestamptz '{at(day, hour).isoformat()}'")

    go(1, 0)
    with db.transaction() as session:  # a beat that agrees with this clock
        session.add(Node(name="b", kind="beat", started_at=now(), seen_at=at(99), details=releases.DETAILS))
    save()
    return go


def definition(closed=(), opened=(), weekend=None, holidays=None):
    days = {name: sorted(str(at(day).date()) for day in each) for name, each in (("closed", closed), ("open", opened))}
    return {"holidays": holidays, "categories": None, "weekend": weekend, **days}


def save(**fields):
    public_days = calendar_days.public_days(fields.get("holidays"), now())
    with db.transaction() as session:
        calendars.save(session, "c", definition(**fields), public_days)


def retime():
    while upkeep.retime_tasks().more:
        pass


def on_calendar(fields, expression="0 9 * * *", on_closed="skip", **changed):
    schedule = {"type": "cron", "expression": expression, "calendar": "c", "on_closed": on_closed}
    return make(fields, schedule=schedule, **EVERY_SLOT | changed)


def slots(task):
    return [run.scheduled_for for run in recorded(task)]


@pytest.fixture(params=[True, False], ids=["retimed", "stale"])
def edit(request):
    """Edit the calendar. The chore follows at once, or never."""

    def call(**fields):
        save(**fields)
        if request.param:
            retime()

    return call

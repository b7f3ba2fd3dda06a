"""Converting schedules of Celery into tasks. The slots are compared with a simple search over all days."""

from datetime import UTC, datetime, timedelta, timezone
from uuid import UUID

import pytest
from celery import schedules as celery_schedules
from hypothesis import given, settings
from hypothesis import strategies as st

from app import errors
from app import schedules as own_schedules
from punctual.cli.importers import upload
from punctual.converters import celery_beat

NOW = datetime(2026, 11, 21, 8, tzinfo=UTC)
ORIGIN = "2000-01-01T00:00:00Z"


def slots(schedule, start, days):
    """Return the slots of a schedule as the server computes them."""
    table = own_schedules.Timetable(task_id=UUID(int=7), schedule=own_schedules.parse(schedule, now=NOW))
    return list(table.between(start - timedelta(microseconds=1), start + timedelta(days=days)))


def reasons(result):
    return [str(problem) for problem in result.problems]


def convert_entry(schedule, timezone="UTC", **entry):
    """Convert one entry of a `beat_schedule`."""
    return celery_beat.convert({"entry": {"task": "billing.charge", "schedule": schedule} | entry}, timezone=timezone)


def test_an_entry_of_celery_becomes_a_task():
    result = convert_entry(
        celery_schedules.crontab(minute="0", hour="7", day_of_week="mon-fri"),
        "Europe/Paris",
        args=(1, ("a", "b")),
        kwargs={"x": {"y": None}},
        options={"queue": "billing", "priority": 9, "expires": 60, "time_limit": 90, "soft_time_limit": 60},
    )
    assert [draft.fields for draft in result.drafts] == [
        {
            "name": "entry",
            "target": "billing.charge",
            "args": [1, ["a", "b"]],
            "kwargs": {"x": {"y": None}},
            "schedule": {"type": "cron", "expression": "0 7 * * 1-5", "timezone": "Europe/Paris"},
            "overlap": "allow",
            "timeout": 60,
            "queue": "billing",
            "priority": 9,
            "message_priority": 9,
            "expires": 60,
        }
    ]
    assert list(map(str, result.notes)) == ["entry: it gets a soft time limit of 60 s, and a hard one 5 s later"]


@pytest.mark.parametrize(
    ("options", "fields", "notes"),
    [
        ({"headers": {"tenant": "acme", "sentry-monitor-slug": "x"}}, {"message_headers": {"tenant": "acme"}}, 0),
        ({"priority": 200}, {"priority": 9, "message_priority": 200}, 0),
        ({"expires": 0.5}, {"expires": 1}, 1),
        ({"expires": NOW}, {"ends_at": "2026-11-21T08:00:00+00:00"}, 1),
    ],
)
def test_options_are_kept_or_their_change_is_noted(options, fields, notes):
    converted, noted = celery_beat.convert_options(options)
    assert (converted, len(noted)) == (fields, notes)


def every(seconds):
    return {"type": "interval", "every": seconds, "anchor": ORIGIN}


MIDNIGHT = "2000-01-01T00:00:00+00:00"


def days(number, zone="UTC", midnight=MIDNIGHT):
    return {"type": "rrule", "rule": f"FREQ=DAILY;INTERVAL={number}", "starts": midnight, "timezone": zone}


def cron(expression, timezone="UTC"):
    return {"type": "cron", "expression": expression, "timezone": timezone}


@pytest.mark.parametrize(
    ("schedule", "entry", "expected"),
    [
        (30, {}, every(30)),
        (30.0, {}, every(30)),
        (1.5, {}, every(1.5)),
        (timedelta(hours=2), {}, every(7200)),
        (celery_schedules.schedule(90), {}, every(90)),
        (celery_schedules.schedule(timedelta(minutes=5), relative=True), {}, every(300) | {"anchor": MIDNIGHT}),
        (30, {"relative": True}, every(30)),
        (timedelta(days=1), {"relative": True}, days(1)),
        (timedelta(days=14), {"relative": True}, days(14)),
        (celery_schedules.crontab(), {}, cron("* * * * *")),
        (celery_schedules.crontab(minute="*/15"), {}, cron("*/15 * * * *")),
        (celery_schedules.crontab(minute=5, hour={3, 4, 5, 9}), {}, cron("5 3-5,9 * * *")),
        (celery_schedules.crontab(minute=[0, 20, 40], hour="22-2"), {}, cron("*/20 0-2,22-23 * * *")),
        (celery_schedules.crontab(minute=0, hour=0, day_of_week="sunday"), {}, cron("0 0 * * 0")),
        (celery_schedules.crontab(minute=0, hour=0, day_of_week="sat-mon"), {}, cron("0 0 * * 0-1,6")),
        (celery_schedules.crontab(minute=0, hour=0, day_of_month=15, day_of_week="0-6"), {}, cron("0 0 15 * *")),
        (celery_schedules.crontab(minute=0, hour=0, day_of_month="1-31", day_of_week=1), {}, cron("0 0 * * 1")),
        (celery_schedules.crontab(minute=0, hour=0, day_of_month="*/2", day_of_week=1), {}, cron("0 0 */2 * 1")),
        (celery_schedules.crontab(minute=0, hour=0, day_of_month="8-14", day_of_week="tue"), {}, cron("0 0 * * 2#2")),
        (
            celery_schedules.crontab(minute=0, hour=0, day_of_month="1-7,15-21", day_of_week="mon,fri"),
            {},
            cron("0 0 * * 1#1,1#3,5#1,5#3"),
        ),
        (
            celery_schedules.crontab(minute=30, hour=9, day_of_month="13", day_of_week="fri", month_of_year="3-5"),
            {},
            {
                "type": "rrule",
                "rule": "FREQ=DAILY;BYMONTH=3,4,5;BYMONTHDAY=13;BYDAY=FR;BYHOUR=9;BYMINUTE=30;BYSECOND=0",
                "starts": ORIGIN,
                "timezone": "UTC",
            },
        ),
    ],
)
def test_schedules_of_celery_are_converted(schedule, entry, expected):
    result = convert_entry(schedule, **entry)
    assert result.problems == []
    assert result.drafts[0].fields["schedule"] == expected
    own_schedules.parse(expected, now=NOW)


@pytest.mark.parametrize(
    ("entry", "reason"),
    [
        # created without `__init__`, which needs the package ephem
        (
            {"schedule": object.__new__(celery_schedules.solar)},
            "solar schedules are not supported",
        ),
        ({"schedule": 0.5}, "an interval of 0.5 s"),
        ({"schedule": timedelta(days=4000)}, "an interval of"),
        ({"schedule": 1.0005}, "three decimals"),
        ({"schedule": timedelta(minutes=90), "relative": True}, "not a whole number of its unit"),
        ({"schedule": celery_schedules.crontab(nowfun=lambda: NOW)}, "its own clock"),
        ({"schedule": "daily"}, "schedules of the type str are not supported"),
        ({"schedule": True}, "schedules of the type bool are not supported"),
        ({"schedule": None}, "schedules of the type NoneType are not supported"),
        ({"task": None}, "it has no task"),
        ({"args": [object()]}, "its arguments are not valid JSON"),
        ({"kwargs": {"x": float("nan")}}, "its arguments are not valid JSON"),
        ({"options": {"priority": 256}}, "priority 256 is not between 0 and 255"),
        ({"options": {"expires": "soon"}}, "its expires must be seconds"),
        ({"options": {"headers": {"at": NOW}}}, "its headers are not valid JSON"),
        ({"options": {"priority": "high"}}, "priority 'high'"),
        ({"options": {"countdown": 5}}, "the option countdown"),
    ],
)
def test_an_entry_that_cannot_be_converted_is_reported_as_a_problem(entry, reason):
    result = celery_beat.convert(
        {"entry": {"task": "x", "schedule": 60} | entry, "good": {"task": "x", "schedule": 60}}
    )
    assert reasons(result)[0].startswith("entry: ")
    assert reason in reasons(result)[0]
    assert [draft.place for draft in result.drafts] == ["good"]


def test_a_relative_interval_of_days_follows_the_local_clock_of_the_app():
    schedule = convert_entry(timedelta(days=2), "Europe/Paris", relative=True).drafts[0].fields["schedule"]
    assert schedule == days(2, "Europe/Paris", "2000-01-01T00:00:00+01:00")
    start = datetime(2026, 3, 26, tzinfo=UTC)  # the clock goes forward on the 29th
    assert [f"{slot:%d %H}" for slot in slots(schedule, start, 7)] == ["26 23", "28 23", "30 22", "01 22"]
    hours = convert_entry(timedelta(hours=2), "Asia/Kolkata", relative=True).drafts[0].fields["schedule"]
    assert hours["anchor"] == "2000-01-01T00:00:00+05:30"


def test_a_time_zone_without_a_name_is_a_problem_only_for_schedules_that_need_it():
    zone = timezone(timedelta(hours=1))
    assert "set the app's `timezone`" in reasons(convert_entry(celery_schedules.crontab(), zone))[0]
    assert convert_entry(60, zone).problems == []


CELERY = (
    [0, "*", "*/15", {1, 2, 50}, "50-5"],
    [0, "*", "*/6", [8, 20], "22-3"],
    ["*", 13, "1-7", "*/2", "22-31", {1, 15}, "1-31", "2-30/2"],
    ["*", 2, "3-11", "nov-feb"],
    ["*", 0, "mon-fri", "friday", "*/2", "sat-sun", {1, 3}, "0-6"],
)


@settings(max_examples=60)
@given(fields=st.tuples(*map(st.sampled_from, CELERY)), day=st.integers(0, 700))
def test_a_converted_crontab_is_due_when_all_its_fields_match(fields, day):
    minute, hour, month_day, month, weekday = fields
    crontab = celery_schedules.crontab(
        minute=minute, hour=hour, day_of_month=month_day, month_of_year=month, day_of_week=weekday
    )
    start = datetime(2026, 1, 1, tzinfo=UTC) + timedelta(days=day)
    converted = convert_entry(crontab).drafts[0].fields["schedule"]
    dates = [start + timedelta(days=number) for number in range(35)]
    expected = [
        date + timedelta(hours=hour, minutes=minute)
        for date in dates
        if date.day in crontab.day_of_month
        and date.month in crontab.month_of_year
        and date.isoweekday() % 7 in crontab.day_of_week
        for hour in sorted(crontab.hour)
        for minute in sorted(crontab.minute)
    ]
    try:
        result = slots(converted, start, 35)
    except errors.Invalid:
        assert not expected
    else:
        assert [slot for slot in result if slot < dates[-1] + timedelta(days=1)] == expected


def test_the_table_of_changes_shows_no_value_of_a_header():
    row = upload._row("update", "report", "message_headers", {"token": "old-secret"}, {"token": "new-secret"})
    assert (row["before"], row["after"]) == ({"token": "***"}, {"token": "***"})


@pytest.mark.parametrize("method", ["is_due", "remaining_estimate", "now"])
@pytest.mark.parametrize("base", [celery_schedules.crontab, celery_schedules.schedule, celery_schedules.BaseSchedule])
def test_a_schedule_with_its_own_timing_is_refused(base, method):
    own = type("month_end", (base,), {method: lambda *_: None})
    inheriting = type("payroll", (own,), {})

    result = convert_entry(inheriting(5))

    assert result.drafts == []
    assert f"its own code decides when it is due (month_end.{method})" in reasons(result)[0]


def test_a_schedule_whose_is_due_was_replaced_is_refused():
    schedule = celery_schedules.crontab()
    schedule.is_due = lambda _: (False, 5)

    with pytest.raises(celery_beat.OwnTiming, match=r"crontab\.is_due"):
        celery_beat.schedule(schedule, "UTC")


def test_a_subclass_that_only_presets_fields_is_converted():
    class Nightly(celery_schedules.crontab):
        def __init__(self):
            super().__init__(minute=0, hour=3)

    assert celery_beat.schedule(Nightly(), "UTC")["expression"] == "0 3 * * *"

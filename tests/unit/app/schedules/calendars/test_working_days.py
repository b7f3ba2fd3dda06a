"""Slots with calendars and with several expressions, against a reference that shares no code with the product.

The reference asks `holidays` about each day, and finds instants by comparing the two readings of a local time.
"""

import calendar as gregorian
import random
import warnings
from dataclasses import replace
from datetime import UTC, date, datetime, time, timedelta
from itertools import islice
from uuid import uuid4
from zoneinfo import ZoneInfo

import holidays
import pytest

from app import errors, schedules
from app.models import Calendar
from app.schedules import counting
from app.schedules.calendars import working_days
from app.tasks.calendars import calendar_days, calendar_warnings

START, END = datetime(2026, 1, 1, tzinfo=UTC), datetime(2031, 1, 1, tzinfo=UTC)
DAY, MINUTE = timedelta(days=1), timedelta(minutes=1)
PLACES = {
    "DE-BY": "Europe/Berlin",
    "US-NY": "America/New_York",
    "CN": "Asia/Shanghai",  # has working Sundays
    "SA": "Asia/Riyadh",  # its weekend is Friday and Saturday
    "IL": "Asia/Jerusalem",
    "CL": "America/Santiago",  # changes its clocks at midnight
    "EG": "Africa/Cairo",  # as above
    "AU-NSW": "Australia/Lord_Howe",  # changes them by half an hour
    "JP": "Asia/Tokyo",
    "IN": "Asia/Kolkata",
    "GB-SCT": "Europe/London",
    "XNYS": "America/New_York",
}
WEEKDAYS = ["MON", "TUE", "WED", "THU", "FRI", "SAT", "SUN"]


def stored(code=None, *, weekend=None, closed=(), opened=()):
    row = Calendar(name="c", holidays=code, weekend=weekend, closed=[*map(str, closed)], open=[*map(str, opened)])
    row.public_days = calendar_days.public_days(code, START + 400 * DAY)
    row.working_days = working_days.encode(working_days.Calendar(days=calendar_days.compute(row), changed_at=START))
    return row


def timetable(row=None, **fields):
    schedule = schedules.parse({"type": "cron"} | ({"calendar": "c"} if row else {}) | fields, now=START)
    calendar = working_days.decode(row.working_days) if row else None
    return schedules.Timetable(task_id=schedules.NO_TASK, schedule=schedule, calendar=calendar)


def instants(local, zone):
    """Return the instants at which the clock shows this time: none in a gap, two in a repeated hour."""
    readings = {local.replace(tzinfo=zone, fold=fold).astimezone(UTC) for fold in (0, 1)}
    return sorted(each for each in readings if each.astimezone(zone).replace(tzinfo=None) == local)


def first_instant(local, zone):
    while not instants(local, zone):
        local += MINUTE
    return instants(local, zone)[0]


def reference(patterns, zone, is_open, on_closed, start=START, end=END):
    """Return all slots. A pattern is a test for days, and the times of those days."""
    slots = set()
    for number in range(-40, (end - start).days + 40):
        day = start.date() + number * DAY
        step = {"skip": 0, "next": 1, "previous": -1}[on_closed]
        target = next((day + n * step * DAY for n in range(32) if is_open(day + n * step * DAY)), None)
        for matches, times in patterns:
            for clock in times if target and matches(day) else ():
                local = datetime.combine(day, clock)
                is_hourly = len({each.hour for each in times}) == 24
                if is_hourly and target == day:
                    slots.update(instants(local, zone))
                elif not is_hourly or instants(local, zone):
                    slots.add(first_instant(datetime.combine(target, clock), zone))
    return sorted(slot for slot in slots if start < slot <= end)


def random_pattern(rng):
    """Return a cron expression, the parts of an equal rule, and the pattern for the reference."""
    minute, hours = rng.choice([0, 15, 30]), sorted(rng.sample([0, 1, 2, 3, 9, 23], rng.randint(1, 2)))
    number, weekdays = rng.randint(1, 28), rng.sample(WEEKDAYS, 2)
    days, rule, matches = rng.choice(
        [
            ("* * *", "FREQ=DAILY", lambda _: True),
            (f"{number} * *", f"FREQ=MONTHLY;BYMONTHDAY={number}", lambda day: day.day == number),
            (
                "L * *",
                "FREQ=MONTHLY;BYMONTHDAY=-1",
                lambda day: day.day == gregorian.monthrange(day.year, day.month)[1],
            ),
            (
                f"* * {','.join(weekdays)}",
                f"FREQ=WEEKLY;BYDAY={','.join(day[:2] for day in weekdays)}",
                lambda day: WEEKDAYS[day.weekday()] in weekdays,
            ),
        ]
    )
    listed = ",".join(map(str, hours))
    times = [time(hour, minute) for hour in hours]
    return f"{minute} {listed} {days}", f"{rule};BYHOUR={listed};BYMINUTE={minute};BYSECOND=0", (matches, times)


def assert_equal_slots(table, expected, rng, start=START, end=END):
    assert list(table.between(start, end)) == expected
    for position in rng.sample(range(len(expected) - 1), min(25, max(0, len(expected) - 1))):
        slot, following = expected[position : position + 2]
        for instant in (slot, slot + (following - slot) * rng.random(), following - timedelta(microseconds=1)):
            assert table.next_after(instant) == following


@pytest.mark.slow
@pytest.mark.parametrize("on_closed", ["skip", "next", "previous"])
@pytest.mark.parametrize("code", PLACES)
def test_five_years_of_slots_equal_those_of_the_reference(code, on_closed):
    rng, zone = random.Random(code + on_closed), PLACES[code]
    entity, _, region = code.partition("-")
    with warnings.catch_warnings():
        warnings.simplefilter("ignore")
        public = getattr(holidays, entity)(subdiv=region or None, years=range(2025, 2033))
    own_days = [START.date() + number * DAY for number in rng.sample(range(1800), 120)]
    shutdown = rng.choice(own_days)
    opened = set(own_days[:60]) - {shutdown + number * DAY for number in range(40)}
    closed = {*own_days[60:], *(shutdown + number * DAY for number in range(40))}  # longer than a slot can move
    for weekend in (None, rng.sample(WEEKDAYS, rng.randint(0, 3))):

        def is_open(day, weekend=weekend):
            if day in opened or day in closed:
                return day in opened
            if weekend is None:
                return public.is_working_day(day)
            return WEEKDAYS[day.weekday()] not in weekend and day not in public

        row = stored(code, weekend=weekend, closed=closed, opened=opened)
        expressions, rules, patterns = zip(*(random_pattern(rng) for _ in range(2)), strict=True)
        options = {"timezone": zone, "on_closed": on_closed}
        cron = timetable(row, expression=expressions[0], also=expressions[1:], **options)
        assert_equal_slots(cron, reference(patterns, ZoneInfo(zone), is_open, on_closed), rng)
        rule = timetable(row, type="rrule", rule=rules[0], starts="2025-06-01T00:00:00Z", **options)
        assert_equal_slots(rule, reference(patterns[:1], ZoneInfo(zone), is_open, on_closed), rng)


@pytest.mark.slow
@pytest.mark.parametrize("on_closed", ["skip", "next", "previous"])
@pytest.mark.parametrize("weekend", [["SAT", "SUN"], ["SAT"], ["FRI", "MON"]])
@pytest.mark.parametrize("zone", ["Europe/Berlin", "America/Santiago", "Africa/Cairo", "Australia/Lord_Howe"])
def test_slots_move_from_and_into_clock_changes(zone, weekend, on_closed):
    patterns = [
        (lambda day: day.weekday() >= 3, [time(hour, 30) for hour in (0, 2, 23)]),
        (lambda day: day.weekday() >= 5, [time(hour, 15) for hour in range(24)]),
    ]
    end = START + 366 * DAY
    expected = reference(
        patterns, ZoneInfo(zone), lambda day: WEEKDAYS[day.weekday()] not in weekend, on_closed, end=end
    )
    fields = {"expression": "30 0,2,23 * * THU-SUN", "also": ["15 * * * SAT,SUN"], "timezone": zone}
    table = timetable(stored(weekend=weekend), on_closed=on_closed, **fields)
    assert_equal_slots(table, expected, random.Random(zone), end=end)


@pytest.mark.parametrize("seed", range(10))
def test_several_expressions_are_merged_and_counted(seed):
    rng = random.Random(seed)
    zone, end = rng.choice([*PLACES.values()]), START + 366 * DAY
    expressions, _, patterns = zip(*(random_pattern(rng) for _ in range(3)), strict=True)
    table = timetable(expression=expressions[0], also=expressions, timezone=zone)
    expected = reference(patterns, ZoneInfo(zone), lambda _: True, "skip", end=end)
    assert_equal_slots(table, expected, rng, end=end)
    assert counting.slots_after(table, START, expected[-1]) == len(expected)


@pytest.mark.parametrize("on_closed", ["skip", "next", "previous"])
def test_a_calendar_that_is_always_closed_has_no_slots(on_closed):
    table = timetable(stored("DE", weekend=WEEKDAYS), expression="* * * * *", on_closed=on_closed)
    assert table.next_after(START) is None


def test_the_search_ends_if_only_the_days_of_the_schedule_are_closed():
    assert timetable(stored(), expression="* * * * SAT").next_after(START) is None


def test_a_calendar_may_consist_of_open_days():
    row = stored(weekend=WEEKDAYS, opened=[date(2026, 3, 3), date(2027, 5, 5)])
    slots = timetable(row, expression="0 9 * * *").upcoming(START)
    assert [slot.date() for slot in slots] == [date(2026, 3, 3), date(2027, 5, 5)]


def test_jitter_keeps_the_slots_in_order_and_on_their_working_days():
    plain = timetable(stored("DE"), expression="0,30 9 * * *", on_closed="next")
    delayed = replace(plain, task_id=uuid4(), jitter=timedelta(hours=1))
    slots = list(islice(delayed.upcoming(START), 50))
    assert [delayed.nominal(slot) for slot in slots] == list(islice(plain.upcoming(START), 50))


@pytest.mark.parametrize(
    ("fields", "text"),
    [
        ({"also": ["0 10 * * SAT"]}, "Every weekday at 08:30; also every Saturday at 10:00"),
        ({"calendar": "de"}, "Every weekday at 08:30, only on working days of de"),
        ({"calendar": "de", "on_closed": "next"}, "Every weekday at 08:30, or on the next working day of de"),
    ],
)
def test_descriptions_name_the_expressions_and_the_calendar(fields, text):
    schedule = timetable(expression="30 8 * * MON-FRI", **fields).schedule
    assert schedules.describe(schedule) == text
    assert schedules.parse(schedules.dump(schedule), now=START) == schedule


def test_each_expression_has_its_warnings():
    table = timetable(expression="0 9 * * *", also=["30 2 * * *", "0 9 31 * *"], timezone="Europe/Berlin")
    text = " ".join(schedules.warnings(table, now=START))
    assert "Day 31" in text
    assert "02:30 does not exist" in text


@pytest.mark.parametrize(
    "fields",
    [
        {"also": "0 9 * * *"},
        {"also": ["0 9 * * *"] * 11},
        {"also": ["0 25 * * *"]},
        {"also": [None]},
        {"calendar": ""},
        {"calendar": ["de"]},
        {"on_closed": "next"},
        {"on_closed": {}},
    ],
    ids=str,
)
def test_an_error_names_its_field(fields):
    with pytest.raises(errors.Invalid) as caught:
        timetable(expression="0 9 * * *", **fields)
    assert caught.value.errors.keys() == fields.keys()


def test_the_end_of_the_known_holidays_is_announced():
    row = stored("IN")
    end = calendar_days.known_until(row)
    assert end < calendar_days.known_until(stored("DE"))  # lunar holidays have no dates from then on
    last_day = datetime.combine(end, time(), UTC)
    assert calendar_warnings.urgent(row, last_day - 200 * DAY) == []
    assert f"known only until {end}" in calendar_warnings.urgent(row, last_day - 170 * DAY)[0]

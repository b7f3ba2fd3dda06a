"""Cron expressions, compared with the reference implementation around clock changes and over whole years."""

import bisect
from datetime import UTC, datetime, timedelta
from itertools import islice, pairwise
from uuid import UUID

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st
from support import cron_reference

from app import errors, schedules

NOW = datetime(2026, 11, 21, 8, tzinfo=UTC)
TICK = timedelta(microseconds=1)

# zones, each with a year in which its clock changed, including unusual changes of the past
ZONES = [
    ("Africa/Cairo", 2026),
    ("Africa/Casablanca", 2026),
    ("America/Asuncion", 2023),
    ("America/Caracas", 2016),
    ("America/Havana", 2026),
    ("America/Los_Angeles", 2026),
    ("America/New_York", 2026),
    ("America/Nuuk", 2026),
    ("America/Santiago", 2026),
    ("America/Sao_Paulo", 2018),
    ("America/St_Johns", 2006),
    ("Antarctica/Casey", 2020),
    ("Antarctica/Troll", 2026),
    ("Asia/Amman", 2021),
    ("Asia/Beirut", 2026),
    ("Asia/Jerusalem", 2026),
    ("Asia/Kathmandu", 1986),
    ("Asia/Pyongyang", 2015),
    ("Asia/Pyongyang", 2018),
    ("Asia/Tehran", 2021),
    ("Atlantic/Azores", 2026),
    ("Australia/Adelaide", 2026),
    ("Australia/Lord_Howe", 2026),
    ("Europe/Dublin", 2026),
    ("Europe/Istanbul", 2016),
    ("Europe/London", 2026),
    ("Europe/Moscow", 2011),
    ("Europe/Moscow", 2014),
    ("Europe/Paris", 2026),
    ("Pacific/Apia", 2011),
    ("Pacific/Auckland", 2026),
    ("Pacific/Chatham", 2026),
    ("Pacific/Kwajalein", 1993),
    ("UTC", 2026),
]
DAYS = 5

MINUTES = ["0", "30", "15", "59", "*", "*/15", "*/7", "0,30", "5-10", "50-59/3", "20/20", "1", "0-59/1"]
HOURS = [*map(str, range(4)), "23", "*", "*/1", "0-23", "0-22", "1-23", "*/2", "1/2", "0-5", "1,2", "22-23", "0,12"]
MONTH_DAYS = ["*", "*", "*", "*/2", "L", "LW", "1-7", "25-31", "29", "1,15,L", "*/31"]
MONTHS = ["*", "*", "*", "*/2", "3,10", "MAR-NOV", "9-12,1-4", "JAN,DEC"]
WEEKDAYS = [
    "*",
    "*",
    "*",
    "SUN",
    "MON-FRI",
    "6,7",
    "0#4",
    "SUN#1",
    "5L",
    "7",
    "*/2",
    "SAT,SUN",
    "1#5,3L",
    "FRI-MON",
    "SAT-TUE/2",
]

expressions = st.tuples(*map(st.sampled_from, (MINUTES, HOURS, MONTH_DAYS, MONTHS, WEEKDAYS))).map(" ".join)
filtering = settings(suppress_health_check=[HealthCheck.too_slow, HealthCheck.filter_too_much])


def windows():
    for zone, year in ZONES:
        for change in cron_reference.changes(zone, year) or [datetime(year, 3, 29, tzinfo=UTC)]:
            yield zone, change.replace(hour=0) - timedelta(days=2)


WINDOWS = list(windows())


def cron(expression, zone="UTC"):
    return schedules.parse({"type": "cron", "expression": expression, "timezone": zone}, now=NOW)


def table(expression, zone="UTC", **bounds):
    return schedules.Timetable(task_id=UUID(int=7), schedule=cron(expression, zone), **bounds)


def test_the_windows_cover_clock_changes_in_thirty_zones():
    assert len({zone for zone, _ in WINDOWS}) >= 30
    assert len(WINDOWS) >= 55


@pytest.mark.slow
@settings(filtering, max_examples=200)
@given(expression=expressions, window=st.sampled_from(WINDOWS), data=st.data())
def test_slots_around_clock_changes_equal_those_of_the_reference(expression, window, data):
    zone, start = window
    window_minutes = cron_reference.minutes(zone, start, DAYS)
    try:
        timetable = table(expression, zone)
    except errors.Invalid:
        return  # a day that does not exist; the test over a whole year shows that these are few
    expected = cron_reference.slots(expression, window_minutes[1:])
    # without the first minute of the window, because the reference does not know the time before it
    assert list(timetable.between(window_minutes[0][0], window_minutes[-1][0])) == expected
    instant = start + data.draw(st.integers(1, DAYS * 24 * 3600 - 1)) * timedelta(seconds=1)
    later = expected[bisect.bisect_right(expected, instant) :]
    slot = timetable.next_after(instant)
    assert slot == later[0] if later else slot is None or slot > window_minutes[-1][0]


@pytest.mark.slow
@pytest.mark.parametrize("window", WINDOWS, ids=str)
@pytest.mark.parametrize("expression", ["30 2 * * *", "*/15 0-3 * * *", "*/20 * * * *", "0 */2 * * *", "0 0 * * *"])
def test_common_expressions_equal_the_reference_around_every_clock_change(expression, window):
    zone, start = window
    window_minutes = cron_reference.minutes(zone, start, DAYS)
    expected = cron_reference.slots(expression, window_minutes[1:])
    assert list(table(expression, zone).between(window_minutes[0][0], window_minutes[-1][0])) == expected


@pytest.mark.slow
@pytest.mark.parametrize(
    ("zone", "year"),
    [
        ("Europe/Paris", 2026),
        pytest.param("Africa/Casablanca", 2025, marks=pytest.mark.large),
        pytest.param("Australia/Lord_Howe", 2027, marks=pytest.mark.large),
    ],
)
def test_slots_over_a_whole_year_equal_those_of_the_reference(zone, year):
    start = datetime(year, 1, 5, tzinfo=UTC)
    window_minutes = cron_reference.minutes(zone, start, 364)
    for expression in (
        "30 2 * * *",
        "59 23 L * *",
        "0 0 LW * *",
        "0 9 31 * MON#1",
        "*/31 1 */5 * SUN",
        "15 * 1-7 * */3",
        "0 12 29 2 *",
        "7 3-23/5 15,31 2-11 FRI,0L",
    ):
        expected = cron_reference.slots(expression, window_minutes[1:])
        assert list(table(expression, zone).between(window_minutes[0][0], window_minutes[-1][0])) == expected, (
            expression
        )
    cron_reference.minutes.cache_clear()


def night_slots(text, zone="Europe/Paris"):
    return [f"{slot:%H:%M}" for slot in table(text, zone).between(*NIGHTS[zone])]


NIGHTS = {
    "Europe/Paris": (datetime(2026, 10, 24, 22, tzinfo=UTC) - TICK, datetime(2026, 10, 25, 4, tzinfo=UTC)),
    "Europe/Berlin": (datetime(2026, 3, 28, 23, tzinfo=UTC) - TICK, datetime(2026, 3, 29, 4, tzinfo=UTC)),
}


def test_a_repeated_local_time_runs_once_the_first_time():
    assert night_slots("30 2 * * *") == ["00:30"]
    assert night_slots("*/15 2 * * *") == ["00:00", "00:15", "00:30", "00:45"]
    assert night_slots("0 */2 * * *") == ["22:00", "00:00", "03:00"]


def test_a_local_time_that_does_not_exist_runs_once_right_after_the_gap():
    assert night_slots("30 2 * * *", "Europe/Berlin") == ["01:00"]
    assert night_slots("*/15 2-3 * * *", "Europe/Berlin") == ["01:00", "01:15", "01:30", "01:45"]
    assert night_slots("15 1-2 * * *", "Europe/Berlin") == ["00:15", "01:00"]


def test_an_hourly_expression_follows_real_time():
    for zone, night in NIGHTS.items():
        slots = list(table("0 * * * *", zone).between(*night))
        assert {after - before for before, after in pairwise(slots)} == {timedelta(hours=1)}


def test_a_slot_on_a_day_that_a_zone_omitted_runs_right_after_that_day():
    # Samoa omitted Friday, 30 December 2011
    slots = table("0 9 * * *", "Pacific/Apia").between(*[datetime(2011, 12, day, tzinfo=UTC) for day in (29, 31)])
    assert [slot.isoformat() for slot in slots] == [
        "2011-12-29T19:00:00+00:00",
        "2011-12-30T10:00:00+00:00",
        "2011-12-30T19:00:00+00:00",
    ]


def test_a_29th_of_february_that_is_a_sunday_is_found_across_decades():
    slots = islice(table("0 0 29 2 */7").upcoming(NOW), 3)
    assert [slot.date().isoformat() for slot in slots] == ["2032-02-29", "2060-02-29", "2088-02-29"]


@pytest.mark.parametrize("expression", ["0 0 30 2 *", "0 0 31 4,6 *", "0 0 */31 2 1#2"])
def test_an_expression_without_any_slot_is_rejected_with_the_reason(expression):
    with pytest.raises(errors.Invalid) as caught:
        cron(expression)
    (sentence,) = caught.value.errors["expression"]
    assert sentence.startswith("This never happens")


@pytest.mark.parametrize(
    ("expression", "words"),
    [
        ("* * * * * *", "six fields"),
        ("@reboot", "nickname"),
        ("0 9 * *", "five fields, this has 4"),
        ("61 * * * *", "minute “61”"),
        ("0 24 * * *", "hour “24”"),
        ("0 0 * FOO *", "month “FOO”"),
        ("0 0 * * FRI-SUN-MON", "day of week “FRI-SUN-MON”"),
        ("0 0 * DEC-FEB *", "“DEC-FEB” in the month ends before it begins: write DEC,JAN-FEB."),
        ("0 0 0 * *", "day of month “0”"),
        ("*/0 * * * *", "minute “*/0”"),
        ("0 0 * * \u0661", "day of week"),
    ],
)
def test_an_error_names_the_invalid_field(expression, words):
    with pytest.raises(errors.Invalid) as caught:
        cron(expression)
    assert words in caught.value.errors["expression"][0]


@pytest.mark.parametrize(
    ("expression", "part", "advice"),
    [
        ("0 9 4W * *", "“4W” in the day of month", "LW"),
        ("0 9 1 1 * 2027", "“2027” is a year", "type once"),
        ("0 0 9 1 1 ? 2027-2028", "“2027-2028” is a year", "starts_at and ends_at"),
        ("0 9 ? * MON", "“?” in the day of month", "write *"),
        ("H 9 * * *", "“H” in the minute", "jitter"),
        ("H/15 9 * * *", "“H/15” in the minute", "jitter"),
        ("H(0-29) 9 * * *", "“H(0-29)” in the minute", "jitter"),
        ("0 9 L-3 * *", "“L-3” in the day of month", "FREQ=MONTHLY;BYMONTHDAY=-4"),
        ("CRON_TZ=Europe/Paris 0 9 * * *", "“CRON_TZ=Europe/Paris”", "field “timezone”"),
        ("TZ=Europe/Paris 0 9 * * *", "“TZ=Europe/Paris”", "field “timezone”"),
    ],
)
def test_syntax_of_other_schedulers_is_rejected_with_an_alternative(expression, part, advice):
    with pytest.raises(errors.Invalid) as caught:
        cron(expression)
    (sentence,) = caught.value.errors["expression"]
    assert part in sentence
    assert advice in sentence


@pytest.mark.parametrize(
    ("around_sunday", "listed"),
    [
        ("MON-SUN", "0,1,2,3,4,5,6"),
        ("SAT-SUN", "6,0"),
        ("FRI-MON", "5,6,0,1"),
        ("fri-mon/2", "5,0"),
        ("5-1,3", "5,6,0,1,3"),
        ("7-1", "0,1"),
    ],
)
def test_a_range_of_weekdays_may_include_sunday_in_the_middle(around_sunday, listed):
    slots, expected = (list(islice(table(f"0 9 * * {days}").upcoming(NOW), 30)) for days in (around_sunday, listed))
    assert slots == expected


@pytest.mark.parametrize(
    ("nickname", "expression"),
    [
        ("@hourly", "0 * * * *"),
        ("@daily", "0 0 * * *"),
        ("@Midnight", "0 0 * * *"),
        ("@weekly", "0 0 * * 0"),
        ("@monthly", "0 0 1 * *"),
        ("@yearly", "0 0 1 1 *"),
        ("@ANNUALLY", "0 0 1 1 *"),
    ],
)
def test_a_nickname_means_its_expression(nickname, expression):
    timetable, same = (islice(table(each, "Europe/Paris").upcoming(NOW), 30) for each in (nickname, expression))
    assert list(timetable) == list(same)


def test_case_and_spaces_do_not_matter():
    assert table(" 0  9 * jan-dec mon-Fri ").next_after(NOW) == table("0 9 * 1-12 1-5").next_after(NOW)

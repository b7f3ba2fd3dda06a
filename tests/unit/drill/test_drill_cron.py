"""The drill's own cron implementation, compared with a second one and with results that were computed by hand."""

from datetime import UTC, datetime, timedelta

import pytest
from support import cron_reference

from drill import reference_cron


def utc(text):
    return datetime.fromisoformat(text).replace(tzinfo=UTC)


def slots_of(expression, zone, since, until):
    return [f"{at:%d %H:%M}" for at in reference_cron.instants(expression, zone, utc(since), utc(until))]


EXPRESSIONS = [
    "* * * * *",
    "*/15 * * * *",
    "*/15 2 * * *",
    "30 2 * * *",
    "0 */2 * * *",
    "5-50/9 0-3,12 * * *",
    "0 9 * * MON-FRI",
]

DAYS = [
    "0 0 13 * FRI",
    "0 12 L * *",
    "0 12 LW * *",
    "0 12 * * 5L",
    "0 12 * * MON#2",
    "0 12 */10 * 0",
    "0 12 * MAR,OCT 0,7",
]


@pytest.mark.slow
@pytest.mark.parametrize("expression", EXPRESSIONS)
@pytest.mark.parametrize(
    ("zone", "start"),
    [
        ("Europe/Paris", "2026-03-27"),
        ("Europe/Paris", "2026-10-23"),
        ("Australia/Lord_Howe", "2026-04-03"),
        ("Australia/Lord_Howe", "2026-10-02"),
        ("Pacific/Apia", "2011-12-28"),
        ("America/Santiago", "2026-09-04"),
    ],
)
def test_slots_around_clock_changes_agree_with_the_reference(expression, zone, start):
    window = cron_reference.minutes(zone, utc(start), 4)
    # The reference does not know the time before its window, so the first day is not compared.
    begin = utc(start) + timedelta(days=1)
    expected = [at for at in cron_reference.slots(expression, window) if at >= begin]
    assert list(reference_cron.instants(expression, zone, begin, window[-1][0])) == expected


@pytest.mark.slow
@pytest.mark.parametrize("expression", DAYS)
def test_days_agree_with_the_reference(expression):
    window = cron_reference.minutes("UTC", utc("2026-02-20"), 45)
    instants = list(reference_cron.instants(expression, "UTC", window[0][0], window[-1][0]))
    assert instants == cron_reference.slots(expression, window)
    assert instants


NIGHTS = [
    # The clock in Paris jumps from 02:00 to 03:00. Times in between are due once, at 03:00.
    ("30 2 * * *", "Europe/Paris", "2026-03-28T22:00", "2026-03-29T12:00", ["29 01:00"]),
    ("*/15 2 * * *", "Europe/Paris", "2026-03-28T22:00", "2026-03-29T12:00", ["29 01:00"]),
    ("0 2,3 * * *", "Europe/Paris", "2026-03-28T22:00", "2026-03-29T12:00", ["29 01:00"]),
    # A schedule for every hour ignores the jump.
    ("30 * * * *", "Europe/Paris", "2026-03-29T00:00", "2026-03-29T02:59", ["29 00:30", "29 01:30", "29 02:30"]),
    # The clock in Paris jumps from 03:00 back to 02:00.
    ("30 2 * * *", "Europe/Paris", "2026-10-24T22:00", "2026-10-25T12:00", ["25 00:30"]),
    ("30 * * * *", "Europe/Paris", "2026-10-25T00:00", "2026-10-25T02:59", ["25 00:30", "25 01:30", "25 02:30"]),
    # On Lord Howe 30 minutes are missing: the clock jumps from 02:00 to 02:30 at 15:30 UTC.
    ("15 2 * * *", "Australia/Lord_Howe", "2026-10-03T12:00", "2026-10-04T12:00", ["03 15:30"]),
    # Samoa omitted 30 December 2011.
    ("0 9 30 12 *", "Pacific/Apia", "2011-12-29T00:00", "2011-12-31T23:00", ["30 10:00"]),
    ("@daily", "UTC", "2026-01-01T00:00", "2026-01-03T00:00", ["01 00:00", "02 00:00", "03 00:00"]),
]


@pytest.mark.parametrize(("expression", "zone", "since", "until", "expected"), NIGHTS)
def test_slots_around_a_clock_change_are_as_computed_by_hand(expression, zone, since, until, expected):
    assert slots_of(expression, zone, since, until) == expected


def test_the_first_slot_is_not_before_the_start_of_the_period():
    since = utc("2026-01-01T00:00:30")
    assert next(reference_cron.instants("* * * * *", "UTC", since, utc("2026-01-01T00:05"))) == utc("2026-01-01T00:01")

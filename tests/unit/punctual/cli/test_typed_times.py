"""Times as people type them."""

import time
from datetime import UTC, datetime, timedelta
from zoneinfo import ZoneInfo

import pytest
from click.testing import CliRunner

from punctual import testing
from punctual.cli import typed_times
from punctual.cli.__main__ import main

BERLIN = ZoneInfo("Europe/Berlin")
MONDAY = datetime(2027, 3, 21, 23, 30, tzinfo=UTC)
"""In Berlin, it is 00:30 on the Monday before the clocks go forward."""


@pytest.mark.parametrize(
    ("text", "ahead", "back"),
    [
        ("monday", "2027-03-29T00:00:00+02:00", "2027-03-22T00:00:00+01:00"),
        ("Mon 9:05", "2027-03-22T09:05:00+01:00", "2027-03-15T09:05:00+01:00"),
        (" FRIDAY  at 5:30 pm", "2027-03-26T17:30:00+01:00", "2027-03-19T17:30:00+01:00"),
        ("00:15", "2027-03-23T00:15:00+01:00", "2027-03-22T00:15:00+01:00"),
        ("noon", "2027-03-22T12:00:00+01:00", "2027-03-21T12:00:00+01:00"),
        ("12pm sat", "2027-03-27T12:00:00+01:00", "2027-03-20T12:00:00+01:00"),
        ("tomorrow 07:00", "2027-03-23T07:00:00+01:00", None),
        ("tomorrow 12am", "2027-03-23T00:00:00+01:00", None),
        ("yesterday", "2027-03-21T00:00:00+01:00", None),
        ("2027-07-01", "2027-07-01T00:00:00+02:00", None),
        ("2027-07-01T09:00:01.5", "2027-07-01T09:00:01.500000+02:00", None),
    ],
)
def test_words_mean_the_next_or_the_latest_such_time(text, ahead, back):
    assert typed_times.parse(text, MONDAY, BERLIN, is_future=True).isoformat() == ahead
    assert typed_times.parse(text, MONDAY, BERLIN, is_future=False).isoformat() == (back or ahead)


@pytest.mark.parametrize("text", ["next monday", "monday 7", "midnight", "01/02", "13pm", "month", "2027-07-01T09:00Z"])
def test_no_meaning_is_guessed(text):
    assert typed_times.parse(text, MONDAY, BERLIN, is_future=True) is None


@pytest.fixture(params=["by name", "of the system"])
def zone_of(request, monkeypatch):
    """Return a function that gives the argument for a zone: the zone itself, or None after making it the system's."""

    def zone(name, rule):
        if request.param == "by name":
            return ZoneInfo(name)
        monkeypatch.setenv("TZ", rule)
        time.tzset()
        return None

    yield zone
    monkeypatch.undo()
    time.tzset()


def test_a_clock_change_rejects_its_times_but_not_its_day(zone_of):
    zone = zone_of("America/Havana", "CST5CDT,M3.2.0/0,M11.1.0/1")

    def parse(text):
        return typed_times.parse(text, MONDAY, zone, is_future=True).isoformat()

    assert (parse("2023-03-12"), parse("2023-11-05")) == ("2023-03-12T01:00:00-04:00", "2023-11-05T00:00:00-04:00")
    with pytest.raises(ValueError, match="does not exist"):
        parse("2023-03-12 00:30")
    with pytest.raises(ValueError, match="Write 2023-11-05T00:30:00-04:00 or 2023-11-05T00:30:00-05:00"):
        parse("2023-11-05 00:30")


def call(*words):
    with testing.recording() as recorded:
        result = CliRunner().invoke(main, words, env={"PUNCTUAL_URL": None, "TZ": "Asia/Tokyo"})
    assert result.exit_code == 0, result.output
    return result.stderr, recorded.requests[0].body


def test_a_local_time_has_the_zone_of_the_machine_and_the_answer_shows_it():
    create = ("tasks", "create", "--target", "a", "--every", "1h", "--ends-at")
    note, body = call(*create, "2091-01-01 00:00")
    assert body["ends_at"] == "2091-01-01T00:00:00+09:00"
    assert note.startswith("note: --ends-at is Mon 2091-01-01 00:00:00 JST (in ")
    note, body = call(*create, "monday", "--timezone", "Asia/Kolkata")
    until = datetime.fromisoformat(body["ends_at"])
    assert f"{until:%a %H:%M %z}" == "Mon 00:00 +0530"
    assert f"{until:%Y-%m-%d} 00:00:00 IST" in note
    assert until - datetime.now(UTC) <= timedelta(days=7)
    assert call(*create, "2091-01-01 00:00", "--timezone", "UTC")[0].startswith("note: --ends-at is Mon 2091-01-01")


@pytest.mark.parametrize(("text", "seconds"), [("in 2 hours", 7200), ("90", 90), ("now", 0)])
def test_a_duration_is_counted_by_the_server(text, seconds):
    assert call("tasks", "create", "--target", "a", "--at", text)[1]["schedule"] == {"type": "once", "in": seconds}


def test_a_day_ends_after_its_repeated_hour(zone_of):
    zone = zone_of("America/Sao_Paulo", "BRT3BRST,M10.3.0/0,M2.3.0/0")
    start = typed_times.parse("2017-02-18", MONDAY, zone, is_future=True)
    assert typed_times.end_of_day(start, zone).isoformat() == "2017-02-18T23:59:59.999000-03:00"

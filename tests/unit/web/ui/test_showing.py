"""How pages format values, and how forms parse what a user types."""

from datetime import UTC, datetime, timedelta
from types import SimpleNamespace
from zoneinfo import ZoneInfo

import pytest
from support.stores import ROOT

from app import errors
from app.monitoring.statistics import rollups
from web.ui import charts, filters, form_values, overview, timelines
from web.ui.fields import argument_types


@pytest.mark.parametrize(
    ("number", "noun", "text"),
    [(1, "run", "1 run"), (12_000, "run", "12,000 runs"), (1, "process", "1 process"), (2, "process", "2 processes")],
)
def test_a_count_is_followed_by_its_noun_in_singular_or_plural(number, noun, text):
    assert filters.count(number, noun) == text


@pytest.mark.parametrize(
    ("value", "text"),
    [
        (None, "\N{EN DASH}"),
        (timedelta(0), "0 ms"),
        (timedelta(milliseconds=12.4), "12 ms"),
        (timedelta(seconds=1), "1.0 s"),
        (timedelta(seconds=9.94), "9.9 s"),
        (timedelta(seconds=59.6), "1 min"),
        (timedelta(seconds=200), "3 min 20 s"),
        (timedelta(days=2, hours=4, minutes=9), "2 d 4 h"),
        (timedelta(hours=1), "1 h"),
        (timedelta(seconds=-75), "-1 min 15 s"),
        (250.0, "250 ms"),
    ],
)
def test_durations_are_shown_with_at_most_two_units(value, text):
    assert filters.duration(value) == text


@pytest.mark.parametrize(
    ("share", "text"), [(None, "\N{EN DASH}"), (1.0, "100 %"), (0.99999, "99.99 %"), (0.5, "50 %"), (0.0, "0 %")]
)
def test_a_share_is_rounded_down_and_shown_as_100_percent_only_if_complete(share, text):
    assert filters.percent(share) == text


def test_every_state_has_its_own_shape_in_addition_to_its_colour():
    style = (ROOT / "web/ui/static/punctual.css").read_text()
    for tone in {filters.css_class(state) for state in filters.CSS_CLASSES} - {"ok"}:  # its shape is the default
        assert f".badge.{tone}::before" in style


def test_an_unknown_icon_raises_an_error():
    assert "<path" in filters.icon("plus-lg")
    with pytest.raises(LookupError):
        filters.icon("no-such-icon")


@pytest.mark.parametrize(
    ("value", "annotation"),
    [
        ("text", "str"),
        ("5", "str | None"),
        (5, "int"),
        (5, None),
        (1.5, "float"),
        ([200, 201], "list[int] | None"),
        ({"a": None}, "dict[str, Any]"),
        (True, "bool"),
        ("text", None),
        ("5", None),
        ('"quoted"', None),
        (None, "Any"),
        (5, "int | str"),
        ("5", "int | str"),
        ({}, "dict[str, str] | None"),
        ("5", "Literal['5', 'GET']"),
    ],
)
def test_a_formatted_argument_is_parsed_to_the_same_value(value, annotation):
    type_ = argument_types.of_parameter({"name": "x", "annotation": annotation, "default": None})
    assert type_.parse(type_.format(value)) == value


@pytest.mark.parametrize(
    ("value", "annotation"),
    [(5, "str"), ("", "str"), (" ", None), (None, "str | None"), ("PURGE", "Literal['GET']"), ("true", "bool")],
)
def test_a_value_that_no_text_can_express_is_formatted_as_an_empty_text(value, annotation):
    assert argument_types.of_parameter({"name": "x", "annotation": annotation, "default": None}).format(value) == ""


def test_a_field_shows_whole_seconds():
    assert form_values.format_local_time(datetime(2026, 5, 2, 9, 30, 1, 500, UTC), "UTC") == "2026-05-02T09:30:01"


@pytest.mark.parametrize("text", ["", " ", "\t"])
def test_an_empty_time_is_none(text):
    assert form_values.parse_local_time(text, "UTC", "at") is None


def test_a_time_is_parsed_and_formatted_in_the_chosen_zone():
    at = form_values.parse_local_time("2026-07-01T12:00", "Europe/Paris", "at")
    assert datetime.fromisoformat(at) == datetime(2026, 7, 1, 10, tzinfo=UTC)
    assert form_values.format_local_time(datetime.fromisoformat(at), "Europe/Paris") == "2026-07-01T12:00:00"


@pytest.mark.parametrize(("text", "zone", "field"), [("soon", "UTC", "at"), ("2026-07-01", "Nowhere/City", "timezone")])
def test_errors_name_the_field_of_an_invalid_time_or_zone(text, zone, field):
    with pytest.raises(errors.Invalid) as caught:
        form_values.parse_local_time(text, zone, "at")
    assert [*caught.value.errors] == [field]


def test_the_chart_of_runs_shows_failed_runs_with_a_separate_scale():
    start = datetime(2026, 1, 1, 12, tzinfo=UTC)
    parts = [rollups.Volume(start=start, runs=runs, failed=failed) for runs, failed in ((0, 0), (1000, 10))]
    chart = charts.volumes(parts, ZoneInfo("Asia/Tokyo"), lambda part: f"/runs?failed={part.failed}")
    assert chart.columns[0].bars == []
    runs, failed = chart.columns[1].bars
    assert (runs.y, runs.height) == (0, charts.HEIGHT)
    assert (failed.y + failed.height, failed.height) == (chart.height, charts.FAILED_HEIGHT)
    assert chart.columns[1].text == "Thu 21:00, 1,000 runs, 10 failed"
    assert chart.columns[1].link == "/runs?failed=10"


def make_run(**changed):
    slot = datetime(2026, 1, 1, tzinfo=UTC)
    run = {"scheduled_for": slot, "fired_at": slot, "published_at": slot, "trigger": "schedule", "state": "failed"}
    return SimpleNamespace(
        **run
        | {"finished_at": None, "retry_at": None, "limited_for": None, "waits_for": None, "due_at": None}
        | changed
    )


def test_the_timeline_has_the_attempts_and_the_waits_between_them():
    slot, second = datetime(2026, 1, 1, tzinfo=UTC), timedelta(seconds=1)
    attempts = [
        SimpleNamespace(attempt=1, outcome="error", started_at=slot + second, finished_at=slot + 2 * second),
        SimpleNamespace(attempt=2, outcome="failed", started_at=slot + 9 * second, finished_at=slot + 10 * second),
    ]
    run = make_run(started_at=slot + second, finished_at=slot + 10 * second)
    parts = timelines.timeline(run, attempts, slot + 60 * second)
    assert [(part.name, part.duration.seconds, part.x, part.width) for part in parts] == [
        ("Queue", 1, 0, 10),
        ("Attempt 1", 1, 10, 10),
        ("Wait", 7, 20, 70),
        ("Attempt 2", 1, 90, 10),
    ]


@pytest.mark.parametrize(("number", "top"), [(0, 1), (1, 1), (3, 3), (10, 10), (11, 20), (501, 600)])
def test_an_axis_ends_at_a_round_number(number, top):
    assert charts._round_up(number) == top


@pytest.mark.parametrize(
    ("now", "first_day", "hours"),
    [
        (datetime(2026, 3, 31, 10, tzinfo=UTC), "2026-03-25", 167),
        (datetime(2026, 10, 27, 10, tzinfo=UTC), "2026-10-21", 169),
        (datetime(2026, 6, 30, 22, 30, tzinfo=UTC), "2026-06-25", 168),
    ],
)
def test_the_chart_of_a_week_has_its_marks_at_midnight_even_if_the_clock_changed(now, first_day, hours):
    paris = ZoneInfo("Europe/Paris")
    marks = overview._marks(now, overview.PERIODS["7d"], paris)
    assert marks[0].astimezone(paris).isoformat()[:10] == first_day
    assert [mark.astimezone(paris).hour for mark in marks] == [0] * 8
    assert marks[-1] - marks[0] == timedelta(hours=hours)


def test_the_chart_of_a_day_has_a_mark_for_each_hour_even_if_the_clock_changes():
    for now in (datetime(2026, 3, 29, 12, 30, tzinfo=UTC), datetime(2026, 10, 25, 0, 30, tzinfo=UTC)):
        marks = overview._marks(now, overview.PERIODS["24h"], ZoneInfo("Europe/Paris"))
        assert marks == [now.replace(minute=0) + timedelta(hours=number) for number in range(-23, 2)]

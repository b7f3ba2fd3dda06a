"""Convert the fixtures of django-celery-beat into tasks."""

import json
from datetime import UTC, datetime

import pytest

from punctual.cli.importers.from_beat import django_celery_beat

NOW = datetime(2026, 11, 21, 8, tzinfo=UTC)
ORIGIN = "2000-01-01T00:00:00Z"


def reasons(result):
    return [str(problem) for problem in result.problems]


def every(seconds):
    return {"type": "interval", "every": seconds, "anchor": ORIGIN}


def cron(expression, timezone="UTC"):
    return {"type": "cron", "expression": expression, "timezone": timezone}


def fixture(task, *others, timezone=None):
    """A fixture of django-celery-beat with one task and the usual schedules."""
    rows = [
        ("intervalschedule", 1, {"every": 10, "period": "minutes"}),
        ("intervalschedule", 2, {"every": 10, "period": "microseconds"}),
        ("crontabschedule", 1, crontab_row(minute="0", hour="7", day_of_week="1-5")),
        ("crontabschedule", 2, crontab_row(minute="0, 30", day_of_week="8")),
        ("clockedschedule", 1, {"clocked_time": "2090-01-01T10:00:00Z"}),
        ("clockedschedule", 2, {"clocked_time": "2020-01-01T10:00:00Z"}),
        ("clockedschedule", 3, {"clocked_time": "2090-01-01T10:00:00"}),
        ("solarschedule", 1, {"event": "sunset", "latitude": "48.8", "longitude": "2.3"}),
        ("periodictasks", 1, {"last_update": "2026-01-01T00:00:00Z"}),
        *others,
    ]
    usual = {"name": "charge", "task": "billing.charge", "args": "[]", "kwargs": "{}", "enabled": True, "headers": "{}"}
    rows.append(("periodictask", 9, usual | {"interval": None, "crontab": None, "solar": None, "clocked": None} | task))
    objects = [{"model": f"django_celery_beat.{model}", "pk": key, "fields": fields} for model, key, fields in rows]
    return django_celery_beat.convert(
        [*objects, {"model": "auth.user", "pk": 1, "fields": {}}], now=NOW, timezone=timezone
    )


def crontab_row(**fields):
    names = ("minute", "hour", "day_of_month", "month_of_year", "day_of_week")
    return dict.fromkeys(names, "*") | {"timezone": "Europe/Paris"} | fields


@pytest.mark.parametrize(
    ("changed_fields", "expected"),
    [
        ({"interval": 1}, {"schedule": every(600)}),
        ({"crontab": 1}, {"schedule": cron("0 7 * * 1-5", "Europe/Paris")}),
        ({"clocked": 1, "one_off": True}, {"schedule": {"type": "once", "at": "2090-01-01T10:00:00Z"}}),
        ({"interval": 1, "one_off": True}, {"schedule": every(600), "max_runs": 1}),
        ({"interval": 1, "queue": "billing", "priority": 3}, {"queue": "billing", "priority": 3}),
        ({"interval": 1, "args": "[1, 2]", "kwargs": '{"a": null}'}, {"args": [1, 2], "kwargs": {"a": None}}),
        ({"interval": 1, "description": "Pays."}, {"description": "Pays."}),
        (
            {"interval": 1, "start_time": "2027-01-01T00:00:00+01:00", "expires": "2028-01-01T00:00:00Z"},
            {"starts_at": "2027-01-01T00:00:00+01:00", "ends_at": "2028-01-01T00:00:00Z"},
        ),
    ],
)
def test_a_periodic_task_of_django_becomes_a_task(changed_fields, expected):
    result = fixture(changed_fields)
    assert result.problems == []
    task = result.drafts[0].fields
    assert (task["name"], task["target"]) == ("charge", "billing.charge")
    assert {name: task[name] for name in expected} == expected
    assert json.loads(json.dumps(task)) == task


@pytest.mark.parametrize(
    ("timezone", "used", "notes"),
    [
        (None, "UTC", ["crontab schedule 5: it has no time zone, so UTC is used; change this with --timezone"]),
        ("Asia/Tokyo", "Asia/Tokyo", []),
    ],
)
def test_a_crontab_without_a_time_zone_gets_the_given_one_or_utc_with_a_note(timezone, used, notes):
    row = {name: value for name, value in crontab_row(hour="7").items() if name != "timezone"}
    objects = [
        {"model": "django_celery_beat.crontabschedule", "pk": 4, "fields": crontab_row(hour="8")},
        {"model": "django_celery_beat.crontabschedule", "pk": 5, "fields": row},
        {"model": "django_celery_beat.periodictask", "pk": 1, "fields": {"name": "a", "task": "x", "crontab": 4}},
        {"model": "django_celery_beat.periodictask", "pk": 2, "fields": {"name": "b", "task": "x", "crontab": 5}},
    ]
    result = django_celery_beat.convert(objects, now=NOW, timezone=timezone)
    assert [draft.fields["schedule"]["timezone"] for draft in result.drafts] == ["Europe/Paris", used]
    assert [str(note) for note in result.notes] == notes


@pytest.mark.parametrize(
    ("changed_fields", "reason"),
    [
        ({"solar": 1}, "solar schedules are not supported"),
        ({"interval": 2}, "an interval of 1e-05 s"),
        ({"interval": 77}, "its interval schedule 77 is not in the file"),
        ({}, "it has no schedule"),
        ({"crontab": 2}, "its fields are not valid"),
        ({"interval": 1, "kwargs": "nonsense"}, "its fields are not valid: kwargs must be the text of a JSON object"),
        ({"interval": 1, "expires": "soon"}, "its fields are not valid: expires must be a time"),
    ],
)
def test_a_periodic_task_that_cannot_be_converted_is_reported_as_a_problem(changed_fields, reason):
    result = fixture(changed_fields)
    assert result.drafts == []
    assert reason in reasons(result)[0]


@pytest.mark.parametrize(
    ("changed_fields", "note"),
    [
        ({"enabled": False, "interval": 1}, "it is disabled, and is left out"),
        ({"interval": 1, "expires": "2026-01-01T00:00:00Z"}, "it has expired, and is left out"),
        ({"clocked": 2}, "it was due once, and is left out"),
        ({"interval": 1, "one_off": True, "total_run_count": 1}, "it has already run once"),
    ],
)
def test_a_periodic_task_that_has_ended_is_skipped_with_a_note(changed_fields, note):
    result = fixture(changed_fields)
    assert (result.drafts, result.problems) == ([], [])
    assert note in str(result.notes[0])


def test_times_without_an_offset_use_the_given_time_zone():
    times = {"start_time": "2027-01-01T00:00:00", "expires": "2027-07-01T00:00:00"}
    task = fixture({"interval": 1} | times, timezone="Europe/Paris").drafts[0].fields
    assert (task["starts_at"], task["ends_at"]) == ("2027-01-01T00:00:00+01:00", "2027-07-01T00:00:00+02:00")
    schedule = fixture({"clocked": 3, "one_off": True}, timezone="Asia/Tokyo").drafts[0].fields["schedule"]
    assert schedule == {"type": "once", "at": "2090-01-01T10:00:00+09:00"}
    assert "--timezone" in reasons(fixture({"interval": 1} | times))[0]
    assert "expired" in str(fixture({"interval": 1, "expires": "2026-11-21T16:59:00"}, timezone="Asia/Tokyo").notes[0])


def test_the_cleanup_of_results_is_imported():
    result = fixture({"name": "celery.backend_cleanup", "task": "celery.backend_cleanup", "crontab": 1})
    assert [draft.fields["target"] for draft in result.drafts] == ["celery.backend_cleanup"]


def test_message_options_are_kept_or_noted():
    result = fixture({"name": "sync", "interval": 1, "expire_seconds": 5, "exchange": "x", "headers": '{"a": 1}'})
    assert [note.reason.partition(" is left out")[0] for note in result.notes] == ["exchange"]
    fields = result.drafts[0].fields
    assert (fields["expires"], fields["message_headers"]) == (5, {"a": 1, "periodic_task_name": "sync"})

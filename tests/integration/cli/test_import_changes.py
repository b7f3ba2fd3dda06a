"""A repeated import follows the entries that were disabled or removed, and an empty source changes nothing."""

import json

import pytest
from celery import Celery, schedules
from redbeat import RedBeatSchedulerEntry
from redbeat.schedulers import get_redis
from support.stores import GIVEN

from app.tasks.pauses import stops

PRUNE = ("--owner", "shop", "--prune")


def dump(**entries):
    schedule = {"model": "django_celery_beat.intervalschedule", "pk": 1, "fields": {"every": 2, "period": "hours"}}
    defaults = {"task": "debug.echo", "interval": 1, "args": "[1]"}
    rows = [
        {"model": "django_celery_beat.periodictask", "fields": defaults | {"name": name} | fields}
        for name, fields in entries.items()
    ]
    return json.dumps([schedule, *rows] if rows else [])


@pytest.fixture
def import_dump(punctual):
    def call(*options, code=0, **entries):
        return punctual(
            "import", "-", "--from", "django-celery-beat", *options, stdin=dump(**entries), code=code
        ).stderr

    return call


@pytest.fixture
def states(client):
    return lambda: {task["name"]: task["state"] for task in client.get("/api/v1/tasks").json["items"]}


def test_a_disabled_entry_pauses_its_task_until_it_is_enabled_again(import_dump, punctual, states):
    import_dump("--prefix", "x ", a={}, b={})
    punctual("tasks", "pause", "x b", "--note", "by hand")
    off = {"a": {"enabled": False}, "b": {"enabled": False}, "never imported": {"enabled": False}}

    assert "'x a' would be paused" in import_dump("--prefix", "x ", "--dry-run", **off)
    import_dump("--prefix", "y ", **off)
    assert states() == {"x a": "active", "x b": "paused"}
    import_dump("--prefix", "x ", **off)
    assert states() == {"x a": "paused", "x b": "paused"}
    import_dump("--prefix", "x ", a={}, b={})
    assert states() == {"x a": "active", "x b": "paused"}


@pytest.mark.parametrize("options", [(), ("--dry-run",)])
def test_an_import_knows_which_tasks_keep_a_pause_whatever_their_notes_say(import_dump, punctual, monkeypatch, options):
    import_dump(a={}, b={})
    punctual("tasks", "pause", "b", "--note", "Switched off.")
    monkeypatch.setitem(stops.NOTES, "import", "Switched off.")
    import_dump(a={"enabled": False}, b={"enabled": False})
    messages = import_dump(*options, a={}, b={}).replace("would be ", "")
    assert "'a' resumed" in messages
    assert "'b' enabled, but keeps its pause" in messages


def test_a_disabled_entry_leaves_the_task_of_another_owner_alone(import_dump, states):
    import_dump("--owner", "billing", a={})
    import_dump("--owner", "shop", a={"enabled": False})
    import_dump(a={"enabled": False})
    assert states() == {"a": "active"}


def test_a_disabled_entry_of_redbeat_pauses_its_task(punctual, states, redis_client):
    app = Celery(set_as_current=False, redbeat_redis_url=GIVEN["REDIS_URL"], redbeat_redis_options={})
    with get_redis(app):
        for enabled in (True, False):
            RedBeatSchedulerEntry("a", "debug.echo", schedules.crontab(0, 7), enabled=enabled, app=app).save()
            punctual("import", GIVEN["REDIS_URL"], "--from", "redbeat")
    assert states() == {"a": "paused"}


def test_prune_deletes_only_the_tasks_of_removed_entries(import_dump, register, states):
    register(name="by hand")
    import_dump(*PRUNE, kept={}, old={}, off={}, unconvertible={}, rejected={})
    entries = {
        "kept": {},
        "renamed": {},
        "off": {"enabled": False},
        "unconvertible": {"interval": 9},
        "rejected": {"task": "no.such"},
    }

    assert "1 would be deleted" in import_dump(*PRUNE, "--skip-unconvertible", "--dry-run", **entries)
    assert "old" in states()
    assert "1 created, 0 updated" in import_dump(*PRUNE, "--skip-unconvertible", **entries)
    active = dict.fromkeys(["by hand", "kept", "renamed", "unconvertible", "rejected"], "active")
    assert states() == active | {"off": "paused"}


def test_an_owner_takes_over_an_earlier_import_only_after_its_label_is_added(import_dump, states):
    import_dump(a={}, b={})
    assert "without the label owner:shop" in import_dump(*PRUNE, a={}, code=1)
    import_dump("--label", "owner:shop", a={}, b={})
    import_dump(*PRUNE, a={})
    assert states() == {"a": "active"}


@pytest.mark.parametrize("entries", [{}, {"celery.backend_cleanup": {"task": "celery.backend_cleanup"}}], ids=str)
def test_a_dump_without_entries_warns_and_prunes_nothing(import_dump, states, entries):
    import_dump(*PRUNE, a={})
    assert "warning: Found no entries" in import_dump(*PRUNE, **entries)
    assert states()["a"] == "active"


def test_an_empty_beat_schedule_warns(punctual, tmp_path):
    (tmp_path / "no_entries.py").write_text("beat_schedule = {}")
    assert "Found no entries" in punctual("import", f"{tmp_path}/no_entries.py", "--from", "celery").stderr


def test_prune_deletes_nothing_if_all_entries_are_skipped(import_dump, states):
    import_dump(*PRUNE, a={})
    assert "--prune deletes nothing" in import_dump(*PRUNE, "--skip-unconvertible", b={"interval": 9})
    assert states() == {"a": "active"}


@pytest.mark.parametrize(("format_", "text"), [("json", ""), ("json", "[]"), ("crontab", "# no line\n")])
def test_other_empty_input_warns_and_deletes_nothing(import_dump, punctual, states, format_, text):
    import_dump(*PRUNE, a={})
    assert "warning: - has no tasks" in punctual("import", "-", "--from", format_, *PRUNE, stdin=text).stderr
    assert states() == {"a": "active"}


@pytest.mark.parametrize(
    ("options", "message"),
    [(["--prune"], "requires --owner"), (["--owner", ""], "be empty"), ([*PRUNE, "--skip-unconvertible"], "Use one")],
)
def test_options_that_could_delete_too_much_are_refused(punctual, options, message):
    assert message in punctual("import", "-", *options, stdin="", code=2).stderr

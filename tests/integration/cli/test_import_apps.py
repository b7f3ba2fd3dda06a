"""Schedules from real projects: Django, Flask's app factory, `celery beat` and RedBeat."""

import os
import subprocess
import sys
from datetime import UTC, datetime, timedelta, timezone

import pytest
from celery import Celery, schedules
from celery.beat import PersistentScheduler
from dateutil.rrule import FR, MO
from redbeat import RedBeatSchedulerEntry
from redbeat.schedulers import get_redis
from redbeat.schedules import rrule
from support.stores import GIVEN, ROOT

from app import db
from app.models import Target
from punctual.cli.importers.from_beat import django_celery_beat

LAST_RUN = datetime.now(UTC).replace(microsecond=0) - timedelta(days=2, minutes=13)
WEEK = timedelta(weeks=1)

FACTORY = """
from celery import Celery
from flask import Flask, request

def create_app():
    app = Flask(__name__)
    app.extensions["celery"] = Celery(include=["orders"])
    return app
"""
TASKS = """
import celery, punctual

@punctual.schedule(60, queue="celery")
@celery.shared_task
def sync(): ...
"""


@pytest.fixture
def command(url, configure):
    """Return a function that calls the command line in its own process, and returns its messages."""
    configure(PUNCTUAL_EXTERNAL_TARGETS="orders.*@celery")
    env = {"PUNCTUAL_URL": url, "PUNCTUAL_KEY": os.environ["PUNCTUAL_ADMIN_KEY"], "PYTHONPATH": str(ROOT)}

    def call(folder, line):
        argv = [sys.executable, "-m", "punctual.cli", *line.split()]
        result = subprocess.run(argv, cwd=folder, env=os.environ | env, capture_output=True, text=True, check=False)
        assert result.returncode == 0, result.stderr
        return result.stderr

    return call


def tasks(client):
    return {task["name"]: task for task in client.get("/api/v1/tasks").json["items"]}


@pytest.mark.parametrize("module", ["orders.tasks", "billing.celery"])
def test_apply_sets_up_django_and_warns_without_moving_the_schedule(command, client, module):
    messages = command(ROOT / "tests/strangers/django_site", f"apply {module} --owner billing")
    assert 'add timezone="Europe/Madrid"' in messages
    assert "add timeout=3" in messages
    assert tasks(client)["orders.tasks.invoices"]["schedule"]["timezone"] == "UTC"


@pytest.mark.parametrize(("is_announced", "timeout"), [(True, 900), (False, 300)])
def test_apply_warns_of_a_longer_time_limit_only_if_it_is_unknown(command, client, tmp_path, is_announced, timeout):
    (tmp_path / "orders.py").write_text(TASKS.replace("shared_task", "shared_task(time_limit=900)"))
    if is_announced:
        with db.transaction() as session:
            row = {"name": "orders.sync", "queue": "celery", "signature": "()", "documentation": ""}
            session.add(Target(**row, own_time_limit=900, last_seen_at=db.now(session)))
    messages = command(tmp_path, "apply orders --owner shop")
    assert ("add timeout=900" not in messages, tasks(client)["orders.sync"]["timeout"]) == (is_announced, timeout)


@pytest.mark.parametrize("source", ["website", "website:create_app()"])
def test_apply_calls_the_app_factory_of_flask(command, client, tmp_path, source):
    (tmp_path / "website.py").write_text(FACTORY)
    (tmp_path / "orders.py").write_text(TASKS)
    command(tmp_path, f"apply {source} --owner shop")
    assert tasks(client)["orders.sync"]["queue"] == "celery"


def test_a_task_on_the_queue_celery_is_imported_from_its_export(configure, register, punctual, client):
    configure(PUNCTUAL_EXTERNAL_TARGETS="orders.*@celery")
    task = register(name="sync", target="orders.sync")
    exported = punctual("export").stdout
    client.delete(f"/api/v1/tasks/{task['id']}")
    punctual("import", "-", stdin=exported)
    assert tasks(client)["sync"]["queue"] == "celery"


def test_an_interval_of_celery_beat_continues_and_entries_elsewhere_are_named(command, client, tmp_path):
    entries = {"weekly": {"task": "orders.sync", "schedule": WEEK.total_seconds()}}
    beat = PersistentScheduler(
        Celery(set_as_current=False, beat_schedule=entries), schedule_filename=str(tmp_path / "celerybeat-schedule")
    )
    beat.schedule["weekly"].last_run_at = LAST_RUN
    beat.close()
    code = f"import celery\napp = celery.Celery(beat_schedule={entries}, beat_scheduler='redbeat.RedBeatScheduler')"
    (tmp_path / "shop.py").write_text(code)
    assert "--from redbeat" in command(tmp_path, "import shop --from celery")
    assert datetime.fromisoformat(tasks(client)["weekly"]["next_run_at"]) == LAST_RUN + WEEK


def test_an_interval_of_django_celery_beat_counts_from_its_last_run():
    task = {"name": "weekly", "task": "orders.sync", "interval": 1, "last_run_at": "2026-12-20T01:13:00.123Z"}
    dump = [
        {"model": "django_celery_beat.intervalschedule", "pk": 1, "fields": {"every": 7, "period": "days"}},
        {"model": "django_celery_beat.periodictask", "pk": 1, "fields": task},
    ]
    [draft] = django_celery_beat.convert(dump, now=LAST_RUN).drafts
    assert draft.fields["schedule"]["anchor"] == task["last_run_at"]


@pytest.fixture
def save(redis_client):
    """Return a function that lets RedBeat write an entry."""
    app = Celery(set_as_current=False, redbeat_redis_url=GIVEN["REDIS_URL"], redbeat_redis_options={})
    yield lambda name, when, **fields: RedBeatSchedulerEntry(name, "debug.echo", when, app=app, **fields).save()
    get_redis(app).close()


@pytest.mark.parametrize("hours", [0, 2, -5, 5.5])
@pytest.mark.parametrize(
    "parts",
    [
        {"freq": "MONTHLY", "byweekday": [MO, FR], "bysetpos": -1, "byhour": 0},
        {"freq": "WEEKLY", "interval": 2, "byweekday": 0, "wkst": 6, "count": 3},
        {"freq": "YEARLY", "bymonth": [1, 7], "until": LAST_RUN + 100 * WEEK},
    ],
)
def test_a_rule_of_redbeat_keeps_its_slots(save, punctual, client, parts, hours):
    rule = rrule(dtstart=(LAST_RUN + WEEK).astimezone(timezone(timedelta(hours=hours))), **parts)
    save("rule", rule)
    punctual("import", GIVEN["REDIS_URL"], "--from", "redbeat")
    preview = client.post(
        "/api/v1/schedules/preview", json={"schedule": tasks(client)["rule"]["schedule"], "count": 12}
    )
    assert [datetime.fromisoformat(slot) for slot in preview.json["slots"]] == rule.rrule[:12]


def test_entries_of_redbeat_are_imported_with_the_apps_zone_or_named(save, command, client, redis_client, tmp_path):
    save("cron", schedules.crontab(0, 7), args=["é"], options={"soft_time_limit": 3})
    save("weekly", schedules.schedule(WEEK), last_run_at=LAST_RUN)
    save("off", schedules.crontab(), enabled=False)
    save("over", rrule("DAILY", dtstart=LAST_RUN, count=1))
    save("easter", rrule("YEARLY", byeaster=0))
    redis_client.hset(save("broken", schedules.crontab()).key, "definition", "[")
    code = f"import celery\napp = celery.Celery(timezone='Europe/Madrid', redbeat_redis_url={GIVEN['REDIS_URL']!r})"
    (tmp_path / "shop.py").write_text(code)
    messages = command(tmp_path, "import shop --from redbeat --skip-unconvertible")
    for text in ("off: it is disabled", "over: it has ended", "not converted: easter", "not converted: broken"):
        assert text in messages
    cron, weekly = (task for _, task in sorted(tasks(client).items()))
    assert (cron["schedule"]["timezone"], cron["args"], cron["timeout"]) == ("Europe/Madrid", ["é"], 3)
    assert datetime.fromisoformat(weekly["next_run_at"]) == LAST_RUN + WEEK


def test_a_redis_without_entries_is_an_error(punctual, redis_client):
    assert "--key-prefix" in punctual("import", GIVEN["REDIS_URL"], "--from", "redbeat", code=1).stderr

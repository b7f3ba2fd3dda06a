"""The client's side of `punctual.celery:Scheduler` with the real API, moved step by step."""

from datetime import UTC, datetime, timedelta
from uuid import uuid4

import pytest
from celery import Celery, beat
from redbeat import RedBeatScheduler, RedBeatSchedulerEntry, schedulers
from redbeat.schedules import rrule
from sqlalchemy import text
from support.browsing import KEY
from support.stores import GIVEN

from app import db
from punctual import Client
from punctual.celery.scheduler import way_back
from punctual.celery.scheduler.copier import Copier
from punctual.celery.scheduler.lease import Lease
from punctual.celery.scheduler.reading import choice

HOUR = timedelta(hours=1)


class Follower:
    def __init__(self, api, scheduler):
        self.scheduler = scheduler
        self.lease = Lease(api, choice.owner(scheduler.app))
        self.copier = Copier(api, self.lease, choice.reader(scheduler, type(scheduler)))

    def add(self, name, **entry):
        self.scheduler.add(name=name, **{"task": "shop.job", "schedule": HOUR, "args": [name]} | entry)

    def step(self, times=1):
        """Renew the lease, and take steps that each scan the schedule."""
        self.lease.renew()
        for _ in range(times):
            self.copier.changes.idle_scan_at = self.copier.sync_at = 0
            self.copier.step()


def execute(statement):
    with db.transaction() as session:
        session.execute(text(statement))


def make_app():
    return Celery("shop", broker="memory://", result_expires=0, set_as_current=False)


@pytest.fixture
def api(url, configure):
    configure(PUNCTUAL_EXTERNAL_TARGETS="shop.*@celery")
    with Client(url, KEY) as api:
        yield api


@pytest.fixture
def follower(api):
    return Follower(api, beat.Scheduler(make_app()))


@pytest.fixture
def redbeat_app():
    app = make_app()
    app.conf.update(redbeat_redis_url=GIVEN["REDIS_URL"], redbeat_key_prefix=f"{uuid4()}:")
    schedulers.ensure_conf(app)
    with schedulers.get_redis(app) as redis:
        yield app
        redis.delete(*redis.keys(f"{app.conf.redbeat_key_prefix}*"))


@pytest.fixture
def tasks(api):
    return lambda: {task["name"]: task for task in api.tasks()}


def states(tasks):
    return {name: task["state"] for name, task in tasks().items()}


def test_a_schedule_that_is_emptied_right_after_its_first_copy_keeps_its_tasks(follower, tasks):
    follower.add("report")
    follower.add("mail")
    follower.step()

    follower.scheduler.schedule.clear()
    follower.step(3)

    assert states(tasks) == {"report": "active", "mail": "active"}


def test_entries_that_are_deleted_right_after_the_first_copy_lose_their_tasks(follower, tasks):
    for name in ("report", "mail", "backup"):
        follower.add(name)
    follower.step()

    del follower.scheduler.schedule["mail"], follower.scheduler.schedule["backup"]
    follower.step(3)

    assert states(tasks) == {"report": "active"}


def test_an_entry_under_a_new_key_keeps_its_task_and_repeats_no_slot(follower, tasks):
    """Its last run in the app is out of date until the next one is written back."""
    last_run_at = datetime.now(UTC) - 1.5 * HOUR
    follower.add("report", last_run_at=last_run_at)
    follower.step(2)
    execute("UPDATE tasks SET next_run_at = next_run_at + interval '1 hour'")
    before = tasks()["report"]

    follower.scheduler.schedule.clear()
    follower.add("summary", args=["report"], last_run_at=last_run_at)
    follower.step(3)

    [(name, after)] = tasks().items()
    assert (name, after["id"], after["next_run_at"]) == ("summary", before["id"], before["next_run_at"])


@pytest.mark.parametrize(("last_run_ago", "count"), [(2 * HOUR, 1), (HOUR, 0)])
def test_a_rule_that_ended_before_it_was_read_gets_a_task_if_it_is_still_due(
    api, redbeat_app, tasks, last_run_ago, count
):
    now = datetime.now(UTC).replace(microsecond=0)
    rule = rrule("SECONDLY", dtstart=now - HOUR, count=1)
    RedBeatSchedulerEntry("once", "shop.job", rule, last_run_at=now - last_run_ago, app=redbeat_app).save()

    Follower(api, RedBeatScheduler(redbeat_app)).step(2)

    assert [datetime.fromisoformat(task["next_run_at"]) for task in tasks().values()] == [now - HOUR] * count


def test_tasks_resume_after_the_slots_that_a_beat_with_another_file_has_sent(api, follower, tasks):
    follower.add("report", last_run_at=datetime.now(UTC) - 1.5 * HOUR)
    follower.step(2)
    overdue = datetime.fromisoformat(tasks()["report"]["next_run_at"])

    way_back.Release(api, follower.lease.owner).pause()
    assert states(tasks) == {"report": "paused"}
    execute("UPDATE sources SET released_at = released_at - interval '9 seconds'")
    follower.step(3)

    assert states(tasks) == {"report": "active"}
    assert datetime.fromisoformat(tasks()["report"]["next_run_at"]) == overdue + HOUR

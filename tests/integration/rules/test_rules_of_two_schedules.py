"""An app with two beats of different scheduler classes, as InvenioRDM has. Each beat affects only its own schedule."""

from uuid import NAMESPACE_OID, uuid5

import pytest
from celery import beat
from sqlalchemy import update
from support.system.app_beat import KINDS, Follower, OrdinaryBeat, Shop

from app import db
from app.models import Source

EVERY = 10

FIRST, FURTHER = "shop-beat", "shop-beat-Jobs"


class Jobs(beat.PersistentScheduler):
    pass


class SyncedJobs(beat.Scheduler):
    """Finds its jobs only in `sync`."""

    sync_every = 0

    def setup_schedule(self):
        pass

    def sync(self):
        for name, entry in self.app.conf.jobs.items():
            self.data.setdefault(uuid5(NAMESPACE_OID, name), self.Entry(name, **entry, app=self.app))


def second_schedule(kind="plain"):
    return {"harvest": {"task": "shop.note", "args": ["harvest"], "schedule": EVERY} | KINDS[kind]}


def follow_second(shop, kind="plain", **settings):
    return Follower(shop, "jobs", beat_scheduler=f"{__name__}:Jobs", beat_schedule=second_schedule(kind), **settings)


def run_second(shop, kind="plain"):
    return OrdinaryBeat(shop, "jobs", Jobs, beat_schedule=second_schedule(kind))


def forget_classes():
    """Make the sources look like those of 0.6.0."""
    with db.transaction() as session:
        session.execute(update(Source).values(scheduler=None))


def senders(shop, name, since):
    """Return who has sent the calls of an entry since a time, and check that there was one in each interval."""
    calls = [call for call in shop.calls if call.name == name and call.at > since]
    assert len(calls) == (shop.now - since) // EVERY, shop.calls
    return {call.sender for call in calls}


@pytest.fixture
def shop(system, monkeypatch, tmp_path):
    shop = Shop(system, monkeypatch, tmp_path)
    shop.add("index", EVERY, "sent by the beat")
    yield shop
    shop.close()


@pytest.mark.parametrize("down", [(), ("web",)], ids=["api", "broker"])
def test_an_ordinary_beat_with_another_schedule_stops_no_task(shop, down):
    Follower(shop)
    shop.run_to(10)
    shop.stop(*down)
    shop.run_to(20)
    run_second(shop)
    shop.run_to(60)

    assert (senders(shop, "index", 20), senders(shop, "harvest", 20)) == ({"punctual"}, {"app"})


@pytest.mark.slow
def test_a_schedule_moves_beside_an_ordinary_beat_with_another_one(shop):
    run_second(shop)
    shop.run_to(10)
    Follower(shop)
    shop.run_to(70)

    assert (senders(shop, "index", 30), senders(shop, "harvest", 30)) == ({"punctual"}, {"app"})
    assert shop.task("index")["labels"]["owner"] == FIRST


@pytest.mark.slow
@pytest.mark.parametrize("shard_count", [1, 2])
def test_two_schedules_are_synced_side_by_side_and_roll_back_separately(shop):
    Follower(shop, result_expires=60)
    second = follow_second(shop, "sent by the beat", result_expires=60)
    shop.run_to(40)
    assert senders(shop, "index", 20) == senders(shop, "harvest", 20) == {"punctual"}
    names = ["index", "celery.backend_cleanup (shop)", "harvest", f"celery.backend_cleanup ({FURTHER})"]
    assert [shop.task(name)["labels"]["owner"] for name in names] == [FIRST, FIRST, FURTHER, FURTHER]

    second.end()
    run_second(shop, "sent by the beat")
    shop.run_to(80)

    assert (senders(shop, "index", 40), senders(shop, "harvest", 40)) == ({"punctual"}, {"app"})


@pytest.mark.slow
def test_a_further_schedule_that_restarts_without_the_api_takes_no_request_of_the_first(shop):
    Follower(shop)
    second = follow_second(shop, "sent by the beat")
    shop.run_to(20)
    shop.stop("web")
    second.end()
    follow_second(shop, "sent by the beat")
    shop.processes.reverse()  # so that it would get each request first
    shop.run_to(60)

    assert senders(shop, "index", 20) == {"punctual"}
    assert len(shop.times("harvest", "punctual")) == 6


@pytest.mark.slow
def test_a_further_schedule_keeps_its_pauses_after_a_restart_during_an_outage(shop, system):
    Follower(shop, punctual_fallback=True)
    second = follow_second(shop, punctual_fallback=True)
    shop.run_to(15)
    system.post(f"/tasks/{shop.task('harvest')['id']}/pause")
    shop.run_to(20)
    shop.stop("web", "beats", "workers")
    second.end()
    follow_second(shop, punctual_fallback=True)
    shop.run_to(90)

    assert shop.times("index", "app")
    assert not shop.times("harvest", "app")


@pytest.mark.slow
@pytest.mark.parametrize("is_stored_by_0_6_0", [False, True])
def test_a_renamed_class_keeps_its_source_and_rolls_back(shop, is_stored_by_0_6_0):
    process = Follower(shop)
    shop.run_to(20)
    task = shop.task("index")
    process.end()
    if is_stored_by_0_6_0:
        forget_classes()
    process = Follower(shop, beat_scheduler=f"{__name__}:Jobs")
    shop.run_to(60)
    assert senders(shop, "index", 20) == {"punctual"}
    assert (shop.task("index")["id"], shop.task("index")["labels"]["owner"]) == (task["id"], FIRST)

    process.end()
    OrdinaryBeat(shop)
    shop.run_to(100)

    assert senders(shop, "index", 60) == {"app"}


@pytest.mark.slow
def test_a_second_schedule_does_not_replace_a_source_of_0_6_0(shop):
    process = Follower(shop)
    shop.run_to(20)
    process.end()
    forget_classes()
    shop.run_to(30)
    follow_second(shop)
    shop.run_to(40)
    Follower(shop)
    shop.run_to(60)

    assert [shop.task(name)["labels"]["owner"] for name in ("index", "harvest")] == [FIRST, FURTHER]
    assert [call.slot for call in shop.calls if call.name == "index"] == list(range(10, 61, EVERY))


@pytest.mark.thorough
def test_a_scheduler_that_finds_its_first_job_in_sync_runs_it(shop):
    process = Follower(shop, beat_scheduler=f"{__name__}:SyncedJobs", jobs={})
    shop.run_to(10)
    process.app.conf.jobs = second_schedule("sent by the beat")
    shop.run_to(35)

    assert len(shop.times("harvest", "punctual")) == 2


@pytest.mark.slow
def test_a_corrected_class_takes_the_source_that_has_no_entries(shop):
    process = Follower(shop, beat_schedule={}, result_expires=60)
    shop.run_to(10)
    process.end()
    shop.run_to(20)
    follow_second(shop)
    shop.run_to(30)

    assert shop.task("harvest")["labels"]["owner"] == FIRST


@pytest.mark.slow
def test_an_empty_schedule_at_the_upgrade_from_0_6_0_returns_to_its_source(shop):
    process = follow_second(shop, "sent by the beat")
    shop.run_to(10)
    process.end()
    forget_classes()
    process = Follower(shop, "jobs", beat_scheduler=f"{__name__}:Jobs", beat_schedule={})
    shop.run_to(20)
    process.end()
    process = follow_second(shop, "sent by the beat")
    shop.run_to(50)
    assert senders(shop, "harvest", 30) == {"punctual"}

    process.end()
    run_second(shop, "sent by the beat")
    assert shop.task("harvest")["state"] == "paused"


@pytest.mark.slow
def test_an_upgrade_from_0_6_0_may_rename_the_only_entry(shop):
    shop.schedule = second_schedule()
    process = Follower(shop)
    shop.run_to(10)
    process.end()
    forget_classes()
    Follower(shop, beat_schedule={"renamed": shop.schedule["harvest"]})
    shop.run_to(50)

    assert senders(shop, "harvest", 30) == {"punctual"}
    assert shop.task("renamed")["labels"]["owner"] == FIRST

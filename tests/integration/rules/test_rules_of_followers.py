"""Followers beside outages, pauses and their own policies."""

from itertools import pairwise
from pathlib import Path

import numpy as np
import pytest
from sqlalchemy import update
from support.chains import after

import punctual
from app import db
from app.broker.celery_app import celery_app
from app.models import Task

EVERY_MINUTE = {"type": "interval", "every": 60}
ALL = {"policy": "all"}


def outcomes(system, task):
    return [run["reason"] or run["state"] for run in system.runs(task)]


def health(system, task):
    return system.get(f"/tasks/{task['id']}")["health"]["status"]


def pass_slots(system, count):
    for _ in range(count):
        system.advance(60)
        system.run_for(1, step=0.5)


def resume(system, task, **body):
    system.post(f"/tasks/{task['id']}/resume", **body)


@pytest.fixture
def extract(system):
    schedule = EVERY_MINUTE | {"anchor": system.clock.at(60)}
    return system.create(name="extract", schedule=schedule, overlap="allow", catchup=ALL)


def slow_follower(system, seconds=3, **fields):
    system.worker.durations["debug.fail"] = seconds
    return system.create(name="load", target="debug.fail", kwargs={"times": 0}, schedule=after("extract"), **fields)


@pytest.mark.slow
def test_outcomes_wait_in_order_while_the_followers_run_has_not_started(system, extract):
    load = system.create(schedule=after("extract"), queue="loads")
    pass_slots(system, 10)
    system.add_worker(queues=("loads",))
    runs = system.ended(load, within=30)
    assert outcomes(system, load) == ["succeeded"] * 10
    assert sorted(runs, key=lambda run: run["started_at"]) == runs


@pytest.mark.slow
def test_a_backlog_whose_outcomes_arrive_one_by_one_is_passed_on_whole(system, extract):
    load = slow_follower(system)
    system.worker.is_silent = True
    pass_slots(system, 10)
    system.worker.durations["debug.echo"] = 1
    system.worker.is_silent = False
    system.run_for(45)
    assert outcomes(system, load) == ["succeeded"] * 10


@pytest.mark.slow
@pytest.mark.parametrize("overlap", ["skip", "queue"])
def test_a_follower_with_catchup_all_runs_each_slot_that_its_predecessor_catches_up(system, extract, overlap):
    load = slow_follower(system, overlap=overlap, catchup=ALL)
    system.patch(f"/tasks/{extract['id']}", overlap="skip")
    system.post(f"/tasks/{extract['id']}/pause")
    pass_slots(system, 6)
    system.advance(10)
    resume(system, extract, **{"from": "last"})
    system.run_for(40)
    assert outcomes(system, load) == ["succeeded"] * 6


@pytest.mark.slow
def test_an_outcome_that_is_left_out_shows_in_the_health_until_a_later_one_runs(system, extract):
    load = slow_follower(system, seconds=10, catchup={"policy": "latest"})
    for _ in range(2):
        system.post(f"/tasks/{extract['id']}/run")
        system.run_for(2)
    system.run_for(20)
    assert (outcomes(system, load), health(system, load)) == (["succeeded", "overlap"], "late")
    [incident] = system.get("/incidents", open=1)["items"]
    assert (incident["kind"], "left out" in incident["note"]) == ("missed", True)
    system.post(f"/tasks/{extract['id']}/run")
    system.run_until(lambda: health(system, load) == "healthy")


def test_catching_up_respects_the_overlap_policy(system, extract):
    load = slow_follower(system, catchup=ALL)
    system.post(f"/tasks/{load['id']}/pause")
    pass_slots(system, 4)
    resume(system, load, **{"from": "last"})
    runs = system.ended(load, within=30)
    assert {(run["state"], run["trigger"]) for run in runs} == {("succeeded", "schedule")}
    assert all(run["finished_at"] <= following["started_at"] for run, following in pairwise(runs))


@pytest.mark.slow
@pytest.mark.parametrize(
    ("fields", "expected"),
    [
        ({"expires": 30}, ["expired", "expired", "expired", "succeeded"]),
        ({"max_runs": 1}, ["succeeded", "paused", "paused", "paused"]),
        ({"catchup": {"policy": "all", "window": 90}}, ["paused", "paused", "succeeded", "succeeded"]),
        ({"catchup": {"policy": "latest"}}, ["paused", "paused", "paused", "succeeded"]),
        ({"catchup": {"policy": "none"}}, ["paused"] * 4),
    ],
)
def test_catching_up_respects_the_other_policies(system, extract, fields, expected):
    load = system.create(schedule=after("extract"), **{"catchup": ALL} | fields)
    system.post(f"/tasks/{load['id']}/pause")
    pass_slots(system, 4)
    resume(system, load, **{"from": "last"})
    system.run_for(5)
    assert outcomes(system, load) == expected
    assert system.get(f"/tasks/{load['id']}")["state"] == ("completed" if "max_runs" in fields else "active")


@pytest.mark.slow
def test_catching_up_leaves_out_a_slot_that_a_person_has_skipped(system, extract):
    load = system.create(schedule=after("extract"), catchup=ALL)
    system.post(f"/tasks/{load['id']}/skip", slot=system.clock.at(120))
    system.post(f"/tasks/{load['id']}/pause")
    pass_slots(system, 3)
    resume(system, load, **{"from": "last"})
    system.run_for(5)
    assert outcomes(system, load) == ["succeeded", "by_user", "succeeded"]


@pytest.mark.parametrize("is_seen_by_a_beat", [True, False])
def test_a_slot_that_one_pause_has_dropped_does_not_run_after_the_next(system, extract, is_seen_by_a_beat):
    load = system.create(schedule=after("extract"))
    system.post(f"/tasks/{load['id']}/pause")
    system.advance(60)
    system.tick()
    system.work()
    if is_seen_by_a_beat:
        system.run_for(1)
    resume(system, load)
    system.run_for(2)
    system.post(f"/tasks/{load['id']}/pause")
    resume(system, load, **{"from": "last"})
    system.run_for(5)
    assert outcomes(system, load) == ["paused"]


@pytest.mark.slow
def test_a_slot_that_an_earlier_release_has_dropped_stays_dropped_after_a_later_run(system, extract):
    load = system.create(schedule=after("extract"), catchup=ALL)
    system.post(f"/tasks/{load['id']}/pause")
    pass_slots(system, 1)
    resume(system, load)
    with db.transaction() as session:
        session.execute(update(Task).values(resumed_at=None))
    pass_slots(system, 1)
    system.post(f"/tasks/{load['id']}/pause")
    pass_slots(system, 1)
    resume(system, load, **{"from": "last"})
    system.run_for(5)
    assert outcomes(system, load) == ["paused", "succeeded", "succeeded"]


@pytest.mark.slow
def test_a_one_time_task_that_a_pause_has_held_back_is_no_backfill_for_its_followers(system):
    first = system.create(name="first", schedule={"type": "once", "in": 30})
    once = system.create(schedule=after("first"), max_runs=1)
    skipping = system.create(schedule=after("first"))
    system.post(f"/tasks/{skipping['id']}/skip")
    system.post(f"/tasks/{first['id']}/pause")
    system.advance(120)
    resume(system, first)
    system.run_for(10)
    [run] = system.runs(first)
    assert (run["state"], run["trigger"], run["lateness_ms"]) == ("succeeded", "schedule", 0)
    assert system.get(f"/tasks/{once['id']}")["state"] == "completed"
    assert outcomes(system, skipping) == ["by_user"]
    assert system.get("/incidents", open=1)["items"] == []


@pytest.mark.slow
def test_a_maintenance_does_not_cut_a_one_time_chain(system):
    system.worker.durations["debug.echo"] = 3
    system.create(name="migrate")
    verify = system.create(name="verify", schedule=after("migrate"))
    report = system.create(schedule=after("verify"))
    system.run_for(1)
    system.post("/tasks/bulk/pause", state="active", note="upgrade")
    system.run_for(20, step=2)
    assert outcomes(system, verify) == ["paused"]
    system.post("/tasks/bulk/resume", note="upgrade")
    system.run_for(15)
    assert outcomes(system, verify) == outcomes(system, report) == ["succeeded"]
    assert system.get("/incidents", open=1)["items"] == []


@pytest.mark.slow
def test_one_resume_gives_each_follower_the_runs_of_its_own_chain(system, extract):
    system.create(name="migrate", schedule={"type": "once", "in": 30})
    tasks = [system.create(schedule=after(name), labels={"step": "2"}) for name in ("extract", "migrate") * 2]
    system.post("/tasks/bulk/pause", label="step:2", note="upgrade")
    pass_slots(system, 1)
    system.post("/tasks/bulk/resume", note="upgrade")
    system.run_for(5)
    assert [outcomes(system, task) for task in tasks] == [["paused"], ["succeeded"]] * 2


def test_the_coming_slots_of_a_follower_respect_each_task_before_it(system, extract):
    at = system.clock.at
    system.create(name="clean", schedule=after("extract"), ends_at=at(330))
    check = system.create(name="check", schedule=after("clean"), starts_at=at(90))
    load = system.create(schedule=after("check"))
    system.post(f"/tasks/{check['id']}/skip", slot=at(240))
    system.post(f"/tasks/{check['id']}/pause", until=at(150))
    slots = system.get(f"/tasks/{load['id']}/upcoming")["slots"]
    assert [slot[:19] for slot in slots] == [at(180)[:19], at(300)[:19]]


def test_an_outcome_that_is_left_out_at_the_end_of_a_pause_opens_an_incident(system, extract):
    load = slow_follower(system, seconds=30, catchup={"policy": "latest"})
    system.post(f"/tasks/{extract['id']}/run")
    system.run_for(2)
    system.post(f"/tasks/{load['id']}/pause")
    system.post(f"/tasks/{extract['id']}/run")
    system.run_for(2)
    resume(system, load, **{"from": "last"})
    assert outcomes(system, load) == ["running", "overlap"]
    assert [incident["kind"] for incident in system.get("/incidents", open=1)["items"]] == ["missed"]


@celery_app.task(name="test.export_or_load")
def export_or_load():
    if cause := punctual.current_run().caused_by:
        return repr([cause.result["file"], cause.result["rows"]])
    return {"file": Path("/a"), "rows": np.int64(6), (1, 2): float("nan")}


def test_a_follower_gets_paths_and_numpy_numbers_as_data(system):
    system.add_worker(targets=(export_or_load,))
    system.create(name="export", target="test.export_or_load")
    load = system.create(target="test.export_or_load", schedule=after("export"))
    [run] = system.ended(load)
    assert run["result"] == "['/a', 6]"

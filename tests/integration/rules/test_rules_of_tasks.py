"""The policies of a task, and changes to it, from the API to the recorded run."""

from datetime import timedelta
from itertools import pairwise

import pytest
from support.stack import parse

HOURLY = {"type": "interval", "every": 3600}


def slot_of(run):
    return parse(run["scheduled_for"])


def test_a_run_starts_at_its_slot_and_not_before(system):
    task = system.create(schedule={"type": "once", "at": system.clock.at(60)})
    system.advance(59.9)
    system.settle()
    assert system.runs(task) == []
    system.advance(0.1)
    system.tick()
    assert [run["state"] for run in system.runs(task)] == ["queued"]
    system.work()
    [run] = system.runs(task)
    assert (run["state"], run["lateness_ms"]) == ("succeeded", 0)


def test_a_one_time_task_in_the_past_runs_immediately(system):
    task = system.create(schedule={"type": "once", "at": system.clock.at(-3600)})
    [run] = system.ended(task, within=0)
    assert run["state"] == "succeeded"


def test_a_manual_run_can_have_its_own_arguments(system):
    task = system.create(kwargs={"n": 1}, schedule=HOURLY)
    response = system.client.post(f"/api/v1/tasks/{task['id']}/run", json={"kwargs": {"n": 2}})
    assert response.status_code == 202
    [run] = system.ended(task, within=0)
    assert (run["trigger"], run["result"]["kwargs"]) == ("manual", {"n": 2})


def test_a_failing_run_is_retried_according_to_its_policy(system):
    retry = {"max_attempts": 3, "backoff": 2, "jitter": False}
    task = system.create(target="debug.fail", kwargs={"times": 2}, retry=retry)
    [run] = system.ended(task)
    attempts = system.attempts(run)
    assert (run["state"], run["attempt"]) == ("succeeded", 3)
    assert [attempt["outcome"] for attempt in attempts] == ["failed", "failed", "succeeded"]
    delays = [parse(attempt["started_at"]) - slot_of(run) for attempt in attempts]
    assert [delay.total_seconds() for delay in delays] == [0, 2, 6]
    assert attempts[0]["error"]["type"] == "RuntimeError"
    assert "Traceback" in attempts[0]["error"]["traceback"]


def test_a_cancelled_waiting_run_never_starts(system):
    retry = {"max_attempts": 2, "backoff": 600, "jitter": False}
    cancelled = system.create(target="debug.fail", retry=retry)
    other = system.create(target="debug.fail", retry=retry)
    system.settle()
    [run] = system.runs(cancelled)
    assert run["state"] == "retrying"
    system.post(f"/runs/{run['id']}/cancel")
    system.advance(600)
    assert system.ended(other)[0]["attempt"] == 2
    [run] = system.runs(cancelled)
    assert (run["state"], run["reason"], run["attempt"]) == ("cancelled", "by_user", 1)


def test_changes_before_a_slot_apply_to_it(system):
    slot, later = system.clock.at(2), system.clock.at(4)
    changed, moved, paused, deleted = (
        system.create(kwargs={"n": 1}, schedule={"type": "once", "at": slot}) for _ in range(4)
    )
    system.run_for(1)  # the beat has their entries
    system.patch(f"/tasks/{changed['id']}", kwargs={"n": 2})
    system.patch(f"/tasks/{moved['id']}", schedule={"type": "once", "at": later})
    system.post(f"/tasks/{paused['id']}/pause", note="hold on")
    system.call("DELETE", f"/tasks/{deleted['id']}")
    system.run_for(6)  # the overdue sweep has had its turn too
    [run] = system.runs(changed)
    assert run["result"]["kwargs"] == {"n": 2}
    [run] = system.runs(moved)
    assert (slot_of(run), run["state"], run["lateness_ms"]) == (parse(later), "succeeded", 0)
    assert system.runs(paused) == []
    assert system.runs(deleted) == []


def pause_for_three_slots(system, resume_from):
    """Return the runs of a task one slot after its pause."""
    schedule = {"type": "interval", "every": 1, "anchor": system.clock.at(1)}
    task = system.create(schedule=schedule, overlap="allow", catchup={"policy": "all"})
    system.post(f"/tasks/{task['id']}/pause")
    system.run_for(3.5, step=0.5)
    assert system.runs(task) == []
    system.call("POST", f"/tasks/{task['id']}/resume", json={"from": resume_from})
    system.run_for(0.5, step=0.5)
    return system.runs(task)


def test_a_task_that_is_resumed_from_now_skips_the_slots_of_its_pause(system):
    skipped, next_run = pause_for_three_slots(system, "now")
    assert (skipped["state"], skipped["reason"], skipped["missed"]) == ("skipped", "paused", 2)
    assert slot_of(skipped) == system.clock.now() - timedelta(seconds=1)
    assert (next_run["state"], slot_of(next_run)) == ("succeeded", system.clock.now())


def test_a_task_that_is_resumed_from_its_last_slot_runs_the_slots_of_its_pause(system):
    runs = pause_for_three_slots(system, "last")
    assert [run["state"] for run in runs] == ["succeeded"] * 4


@pytest.mark.parametrize(
    ("policy", "expected"),
    [
        ("latest", [("succeeded", 3)]),
        ("all", [("succeeded", 0)] * 4),
        ("none", [("skipped", 0)] * 4),
    ],
)
def test_after_a_downtime_each_slot_is_recorded_once_according_to_the_catchup_policy(system, policy, expected):
    schedule = {"type": "interval", "every": 60, "anchor": system.clock.at(1)}
    task = system.create(schedule=schedule, overlap="allow", catchup={"policy": policy})
    one_time_task = system.create(schedule={"type": "once", "at": system.clock.at(100)})
    system.run_for(1)
    system.beat.stop()
    system.advance(4 * 60 + 30)
    system.beat.start()
    system.run_for(4)
    system.advance(26)
    system.settle()
    before, *missed, after = [(run["state"], run["missed"]) for run in system.runs(task)]
    assert before == after == ("succeeded", 0)
    assert missed == expected
    assert [run["state"] for run in system.runs(one_time_task)] == ["succeeded"]


@pytest.mark.parametrize("overlap", ["skip", "queue"])
def test_slots_that_come_due_while_a_task_catches_up_wait_in_line(system, overlap):
    system.worker.durations["debug.echo"] = 2
    schedule = {"type": "interval", "every": 5, "anchor": system.clock.at(5)}
    task = system.create(schedule=schedule, overlap=overlap, catchup={"policy": "all"}, max_runs=6)
    system.advance(21)
    runs = system.ended(task, within=60)
    assert [run["state"] for run in runs] == ["succeeded"] * 6
    assert all(run["finished_at"] <= following["started_at"] for run, following in pairwise(runs))


@pytest.mark.parametrize("overlap", ["skip", "queue"])
def test_a_slow_task_with_nothing_to_catch_up_follows_its_overlap_policy(system, overlap):
    system.worker.durations["debug.echo"] = 7
    schedule = {"type": "interval", "every": 2, "anchor": system.clock.at(2)}
    task = system.create(schedule=schedule, overlap=overlap, catchup={"policy": "all"}, max_runs=3)
    assert "overlap" in {run["reason"] for run in system.ended(task, within=60)}

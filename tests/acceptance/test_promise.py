"""Punctuality with a real stack: under load, after a restart, after Redis was emptied, and after a beat ended."""

import signal
import statistics
import time
from datetime import UTC, datetime, timedelta
from itertools import pairwise

import httpx
import pytest
import redis
from support.stack import parse
from support.stack_runs import all_runs
from support.stores import GIVEN, ON_ONE_BROKER, poll

pytestmark = [pytest.mark.promise, ON_ONE_BROKER]

SECONDS = 20
PER_SECOND = 20


def bulk(stack, items):
    created = []
    for start in range(0, len(items), 500):
        answer = stack.api.post("/tasks/bulk", json={"items": items[start : start + 500]}, timeout=30)
        assert answer.status_code == httpx.codes.CREATED, answer.text
        created += answer.json()["items"]
    return created


def test_20_runs_per_second_of_every_kind_start_once_and_in_time(stack):
    start = datetime.now(UTC) + timedelta(seconds=15)  # all tasks are created before this time
    one_time_tasks = [
        {"target": "debug.echo", "schedule": {"type": "once", "at": (start + timedelta(seconds=n / 16)).isoformat()}}
        for n in range(16 * SECONDS)
    ]
    anchor = start.isoformat()
    until = (start + timedelta(seconds=SECONDS)).isoformat()
    recurring = [
        {"target": "debug.echo", "overlap": "allow", "ends_at": until, "schedule": schedule}
        for schedule in [
            {"type": "interval", "every": 1, "anchor": anchor},
            {"type": "interval", "every": 1, "anchor": anchor},
            {"type": "rrule", "rule": "FREQ=SECONDLY", "starts": start.replace(microsecond=0).isoformat()},
            {"type": "rrule", "rule": "FREQ=SECONDLY", "starts": start.replace(microsecond=0).isoformat()},
        ]
    ]
    # A schedule without a slot would be rejected, so no minute may begin within these seconds.
    recurring.append({"target": "debug.echo", "max_runs": 2, "schedule": {"type": "cron", "expression": "* * * * *"}})
    tasks = bulk(stack, one_time_tasks + recurring)
    own_ids = {task["id"] for task in tasks}
    time.sleep(max(0.0, (start + timedelta(seconds=SECONDS) - datetime.now(UTC)).total_seconds()))

    def settled():
        runs = [run for run in all_runs(stack, anchor) if run["task_id"] in own_ids]
        all_succeeded = all(run["state"] == "succeeded" for run in runs)
        all_present = {run["task_id"] for run in runs} >= {task["id"] for task in tasks[: len(one_time_tasks)]}
        return runs if all_succeeded and all_present and len(runs) >= PER_SECOND * SECONDS - 4 else None

    runs = poll(settled, within=20, every=0.5)
    lateness = [run["lateness_ms"] for run in runs]
    assert len({(run["task_id"], run["scheduled_for"]) for run in runs}) == len(runs)
    assert min(lateness) >= 0
    assert max(lateness) < 10_000


def test_no_run_is_late_after_redis_was_emptied_and_its_entries_are_created_again(stack):
    now = datetime.now(UTC)
    schedules = [{"type": "once", "at": (now + timedelta(seconds=2 + n / 10)).isoformat()} for n in range(100)]
    distant_schedules = [{"type": "once", "at": (now + timedelta(days=1)).isoformat()}] * 500
    tasks = bulk(stack, [{"target": "debug.echo", "schedule": schedule} for schedule in schedules + distant_schedules])
    with redis.Redis.from_url(GIVEN["REDIS_URL"]) as client:
        entries = lambda: sum(client.zcard(key) for key in client.scan_iter("redbeat:*:schedule"))  # noqa: E731
        poll(lambda: entries() >= 500)
        time.sleep(max(0.0, (now + timedelta(seconds=5) - datetime.now(UTC)).total_seconds()))
        client.flushall()
        emptied = time.monotonic()
        poll(lambda: entries() >= 500, within=5)
        print(f"\n500 entries were back {time.monotonic() - emptied:.2f} s after FLUSHALL")
    near_ids = {task["id"] for task in tasks[:100]}

    def settled():
        runs = [run for run in all_runs(stack, now.isoformat()) if run["task_id"] in near_ids]
        return runs if len(runs) == 100 and all(run["state"] == "succeeded" for run in runs) else None

    lateness = [run["lateness_ms"] for run in poll(settled, within=25, every=0.5)]
    print(f"lateness across FLUSHALL: p50 {statistics.median(lateness):.1f} ms, max {max(lateness):.1f} ms")
    assert max(lateness) < 10_000
    for task in tasks:
        stack.api.delete(f"/tasks/{task['id']}")


def test_after_a_restart_of_all_processes_each_slot_is_recorded_once(stack, task_of):
    task = task_of(schedule={"type": "interval", "every": 1}, overlap="allow", catchup={"policy": "all"})
    poll(lambda: stack.runs(task))
    stack.stop_all()
    time.sleep(2)  # slots pass during the downtime
    stack.start_all()
    up = datetime.now(UTC)
    poll(lambda: parse(stack.runs(task)[-1]["scheduled_for"]) > up, within=15)
    stack.api.post(f"/tasks/{task['id']}/pause").raise_for_status()
    runs = stack.ended(task)
    assert {run["state"] for run in runs} == {"succeeded"}
    slots = [parse(run["scheduled_for"]) for run in runs]
    assert {later - earlier for earlier, later in pairwise(slots)} == {timedelta(seconds=1)}


@pytest.mark.parametrize("end", ["stopped", "killed"])
def test_when_a_beat_ends_the_other_one_takes_over_its_buckets(stack, end):
    every = {"target": "debug.echo", "overlap": "allow", "schedule": {"type": "interval", "every": 1}}
    tasks = bulk(stack, [every] * 32)
    poll(lambda: all(stack.runs(task) for task in tasks))
    stack.stop("beat", 1, signal.SIGTERM if end == "stopped" else signal.SIGKILL)
    ended_at = datetime.now(UTC)

    def lateness(since):
        """Return the lateness of each task's runs from this time on, the oldest first."""
        runs_by_task = {task["id"]: [] for task in tasks}
        runs = all_runs(stack, (ended_at + timedelta(seconds=since)).isoformat())
        for run in sorted(runs, key=lambda run: parse(run["scheduled_for"])):
            if run["task_id"] in runs_by_task and run["lateness_ms"] is not None:
                runs_by_task[run["task_id"]].append(run["lateness_ms"])
        return list(runs_by_task.values())

    def late(since):
        """Return the share of tasks with at least two late runs among the first three.

        If the machine pauses, one run of each task is late. If leases expired instead of being released, at least two
        runs of every other task are late.
        """
        return statistics.mean(statistics.median(each[:3]) > 1_000 for each in lateness(since))

    poll(lambda: all(len(each) >= 3 for each in lateness(7)), within=30, every=0.5)
    worst = max(max(each) for each in lateness(0))
    print(f"\na beat was {end}: max lateness {worst:.0f} ms; late tasks: {late(0):.0%}, after 7 s {late(7):.0%}")
    assert worst < 10_000
    if end == "stopped":
        assert late(0) <= 0.1
    assert late(7) <= 0.1  # the other beat has taken over the buckets
    stack.start("beat", 1)
    for task in tasks:
        stack.api.delete(f"/tasks/{task['id']}")

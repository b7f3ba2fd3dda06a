"""A stack that loses its PostgreSQL continues with a backup on an empty server. Redis and the broker still contain
entries and messages from the time after the backup."""

import os
import signal
import subprocess
import sys
from collections import Counter
from datetime import UTC, datetime, timedelta
from itertools import pairwise
from math import inf

import httpx
import pytest
import redis
from support.stack import ENDED, at, parse
from support.stack_runs import all_runs
from support.stores import BROKER, ROOT, poll

from beat import redbeat_entries
from deploy.server.stores import embedded_postgres, embedded_stores

pytestmark = pytest.mark.timeout(900)

EVERY = 3
"""Seconds. All slots are caught up if the restore takes at most 300 s: see MAX_CATCHUP."""

TASKS = 5
FREQUENT = {"overlap": "allow", "catchup": {"policy": "all"}, "schedule": {"type": "interval", "every": EVERY}}


@pytest.fixture
def stack(make_stack):
    stack = make_stack(BROKER)
    stack.start_all(beats=1)
    yield stack
    stack.stop_all()


@pytest.fixture
def url_on_other_server():
    """The URL of a database on another, empty server."""
    with (
        embedded_stores.temporary_folder() as data,
        embedded_postgres.run(data, **embedded_postgres.SCRATCH_SETTINGS) as url,
    ):
        yield url


def call(module, url, *words):
    env = os.environ | {"PUNCTUAL_DATABASE_URL": url}  # it wins over the settings.env of the clone
    argv = [sys.executable, "-m", module, *map(str, words)]
    result = subprocess.run(argv, cwd=ROOT, env=env, capture_output=True, text=True, check=False)
    assert result.returncode == 0, result.stderr
    return result.stdout.strip()


def test_after_a_restore_each_slot_is_recorded_once_and_none_is_missing(
    stack, url_on_other_server, slow_receiver, tmp_path
):
    tasks = [stack.create(**FREQUENT) for _ in range(TASKS)]
    once = stack.create(schedule={"type": "once", "at": at(3600)})
    request = {"target": "http.request", "kwargs": {"url": slow_receiver.url, "timeout": 200}}
    long = stack.create(**request, schedule={"type": "now"}, retry={"max_attempts": 2})
    poll(lambda: any(run["state"] == "running" for run in stack.runs(long)), within=20)
    backup = call("deploy.backup", stack.env["DATABASE_URL"], tmp_path)
    slow_receiver.may_answer.set()  # only now, so that the run is open in the backup however long that took
    with redis.Redis.from_url(stack.env["REDIS_URL"]) as client:
        lost_task = make_changes_that_will_be_lost(stack, client, tasks[0], once)
        started = continue_with_backup(stack, backup, url_on_other_server)
        poll(lambda: all(has_run_since(stack, task, started + timedelta(seconds=3)) for task in tasks), 40, every=0.5)
        check_one_time_task(stack, client, once)
        [rescued] = stack.ended(long, within=20)
        assert rescued["state"] == "succeeded"
        assert rescued["attempt"] > 1
        poll(lambda: slots_of_entries(client) >= {task["id"] for task in tasks}, within=10)
        poll(lambda: (entry(client, tasks[0]) or inf) < datetime.now(UTC).timestamp() + 60)
        poll(lambda: entry(client, lost_task) is None, within=10)
    check_slots(stack, tasks)
    check_no_slot_has_two_runs(stack)
    since_restore = all_runs(stack, (started + timedelta(seconds=1)).isoformat())
    assert max(run["lateness_ms"] or 0 for run in since_restore) < 10_000


def make_changes_that_will_be_lost(stack, client, *tasks):
    """Postpone tasks and create one. Return it once Redis contains all changes."""
    distant = (datetime.now(UTC) + timedelta(days=30)).isoformat()
    for task in tasks:
        changed = stack.api.patch(f"/tasks/{task['id']}", json={"schedule": {"type": "once", "at": distant}})
        assert changed.status_code == httpx.codes.OK
    created = stack.create(**FREQUENT)
    poll(lambda: stack.runs(created) and entry(client, created), within=20)
    poll(lambda: min(entry(client, task) or 0 for task in tasks) > datetime.now(UTC).timestamp() + 86_400)
    return created


def continue_with_backup(stack, backup, url):
    """Kill all processes, and start them with the restored database. Return the time of the start."""
    for name, number in list(stack.nodes):
        stack.nodes[name, number].kill(signal.SIGKILL)
    call("deploy.restore", url, backup)
    stack.env["DATABASE_URL"] = url
    stack.start_all(beats=1)
    return datetime.now(UTC)


def has_run_since(stack, task, time):
    return any(parse(run["scheduled_for"]) > time for run in stack.runs(task))


def check_one_time_task(stack, client, task):
    """Check that the entry of the task has its time from before the lost change, and that the task can run."""
    slot = parse(task["next_run_at"]).timestamp()
    poll(lambda: entry(client, task) == pytest.approx(slot, abs=60), within=20)
    stack.api.patch(f"/tasks/{task['id']}", json={"schedule": {"type": "once", "at": at(0)}}).raise_for_status()
    [run] = stack.ended(task, within=45)
    assert run["state"] == "succeeded"


def check_slots(stack, tasks):
    """Check that the runs of each task succeeded and have no gap."""
    for task in tasks:
        stack.api.post(f"/tasks/{task['id']}/pause")
    for task in tasks:
        runs = poll(lambda task=task: ended(stack.runs(task)), within=20, every=0.2)
        slots = [parse(run["scheduled_for"]) for run in runs]
        assert {after - before for before, after in pairwise(slots)} == {timedelta(seconds=EVERY)}
        assert {run["state"] for run in runs} == {"succeeded"}


def check_no_slot_has_two_runs(stack):
    recorded = Counter((run["task_id"], run["scheduled_for"]) for run in all_runs(stack, at(-3600)))
    assert set(recorded.values()) == {1}


def ended(runs):
    return runs if all(run["state"] in ENDED for run in runs) else None


def entry(client, task):
    """Return the time at which the entry of a task is due, or None without an entry."""
    scores = [
        score
        for bucket in range(16)
        for member, score in client.zrange(redbeat_entries.schedule_key(bucket), 0, -1, withscores=True)
        if member.decode().endswith(task["id"])
    ]
    return scores[0] if scores else None


def slots_of_entries(client):
    members = (member for bucket in range(16) for member in client.zrange(redbeat_entries.schedule_key(bucket), 0, -1))
    return {member.decode().rpartition(":")[2] for member in members}

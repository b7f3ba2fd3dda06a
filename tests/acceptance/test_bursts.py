"""A burst that real beats fire before its slot."""

import time
from datetime import UTC, datetime

import pytest
from support import receivers
from support.stack import at, parse
from support.stack_runs import all_ended
from support.stores import poll

pytestmark = pytest.mark.processes

COUNT = 700
"""More than `forerunner.MIN_TASKS` for each of the two beats."""


def test_each_call_of_a_burst_arrives_once_and_not_early_and_a_late_pause_counts(stack):
    with receivers.echo() as receiver:
        receiver.socket.listen(COUNT)
        schedule = {"type": "once", "at": at(20)}
        items = [
            {"target": "http.request", "schedule": schedule, "kwargs": {"url": f"{receiver.url}/{number}"}}
            for number in range(COUNT)
        ]
        paused, *others = stack.api.post("/tasks/bulk", json={"items": items}).json()["items"]
        slot = parse(paused["next_run_at"])
        time.sleep(max(0.0, (slot - datetime.now(UTC)).total_seconds() - 1))
        stack.api.post(f"/tasks/{paused['id']}/pause", json={}).raise_for_status()
        has_calls = bool(receiver.seen)
        if datetime.now(UTC) > slot:
            pytest.skip("this machine has stalled")
        assert not has_calls
        poll(lambda: all_ended(stack, {task["id"] for task in others}), within=60, every=0.5)
    assert sorted(path for path, _, _ in receiver.seen) == sorted(f"/{number}" for number in range(1, COUNT))
    assert any(parse(run["fired_at"]) == slot for task in others[:40] for run in stack.runs(task))

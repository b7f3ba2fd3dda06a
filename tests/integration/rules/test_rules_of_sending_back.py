"""Sending a task back starts no run."""

import pytest

pytestmark = pytest.mark.thorough


@pytest.mark.parametrize("fields", [{}, {"schedule": {"type": "interval", "every": 1}, "max_runs": 1}])
def test_a_completed_task_that_is_sent_back_stays_completed(system, fields):
    task = system.create(name="done", **fields)
    system.ended(task)
    for method in ("PUT", "PATCH"):
        body = system.call("GET", "/tasks/by-name/done") | {"description": method}
        assert system.call(method, "/tasks/by-name/done", json=body)["state"] == "completed"
    system.run_for(2)
    assert len(system.runs(task)) == 1


@pytest.mark.parametrize("shard_count", [2])
def test_the_copy_of_a_paused_task_on_any_shard_does_not_run(system):
    for shard in (0, 1):
        paused = system.post(f"/tasks/{system.create(shard=shard)['id']}/pause")
        copy = system.create(shard=1 - shard, **paused | {"name": f"copy {shard}"})
        system.run_for(2)
        assert (copy["state"], system.runs(copy)) == ("paused", [])

"""The stored forecast covers all shards, and a dry run in any of them uses it."""

import pytest

from app import forecast
from app.forecast import batches


@pytest.mark.parametrize("shard_count", [2])
def test_a_dry_run_in_any_shard_uses_the_stored_loads_of_all(system, monkeypatch):
    monkeypatch.setattr(forecast, "MAX_LIVE_TASKS", 2)
    tasks = [system.create(schedule={"type": "once", "in": 3600}, shard=0)]
    for shard in (1, 0, 1, 0):
        tasks.append(system.create(schedule={"type": "after", "task": tasks[-1]["name"]}, shard=shard))
    forecast.store(batches.Pace(size=2))
    assert system.client.get("/api/v1/forecast").json["runs"] == len(tasks)
    for task in tasks[-2:]:
        answer = system.client.patch(f"/api/v1/tasks/{task['id']}?dry_run=1", json={"priority": 1}).json
        assert answer["forecast"]["runs"] == 1
        assert "warnings" not in answer

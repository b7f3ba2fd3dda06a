"""The task list filters by queue in all shards."""

import pytest

TASK = {"target": "debug.echo", "schedule": {"type": "manual"}}


@pytest.mark.parametrize("shard_count", [2])
def test_the_filter_and_its_choices_cover_all_shards(system, browser, client):
    for shard in (0, 1):
        system.create(shard, name=f"shared {shard}", queue="web", **TASK)
        system.create(shard, name=f"own {shard}", queue=f"only-{shard}", **TASK)
    found = client.get("/api/v1/tasks?queue=web").json["items"]
    assert sorted(task["name"] for task in found) == ["shared 0", "shared 1"]
    page = browser.get("/tasks?queue=web").text
    assert all(text in page for text in ("shared 0", "shared 1", ">only-0</option>", ">only-1</option>"))
    assert "own 1" not in page

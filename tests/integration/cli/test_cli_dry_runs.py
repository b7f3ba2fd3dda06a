"""Dry runs and bulk actions of the command line and the client, with the real API."""

import pytest
from support.callers import KEY
from support.slips import populate, stored

from punctual import Client
from punctual.errors import Rejected


@pytest.fixture
def ids(client, register):
    return populate(client, register)


def test_dry_runs_of_commands_name_the_objects_and_change_nothing(punctual, ask, ids, tmp_path):
    source = tmp_path / "tasks.yaml"
    source.write_text("{name: new, target: debug.echo, schedule: {type: now}}")
    before = stored()
    for words, shown in [
        (["tasks", "delete", "--label", "env:prod", "--yes"], ["daily report", "night backup", "would be deleted: 2"]),
        (["tasks", "delete", "daily report"], ["daily report", "would be deleted: 1"]),
        (["tasks", "pause", "--all", "--note", "upgrade"], ["daily report", "would be paused: 1"]),
        (["tasks", "pause", "daily report"], ["would be paused: 1"]),
        (["tasks", "pause", "night backup"], ["would be paused: 0"]),
        (["tasks", "resume", "--label", "env:prod"], ["disk is full", "would be resumed: 1"]),
        (["tasks", "resume", "night backup"], ["would be resumed: 1"]),
        (["tasks", "backfill", "daily report", "--since", "2h"], ["slots"]),
        (["runs", "retry", "--since", "1h", "--yes"], [ids["failed"], "matching: 1"]),
        (["runs", "retry", ids["failed"]], [ids["failed"], "matching: 1"]),
        (["apply", str(source), "--owner", "shop", "--prune"], ["1 would be created"]),
    ]:
        output = punctual(*words, "--dry-run").output
        assert [text for text in shown if text not in output] == [], output
    assert ask("tasks", "delete", "--state", "paused", "--dry-run")["items"][0]["id"] == ids["paused"]
    assert punctual("runs", "retry", "--since", "1h", "--dry-run").stdout == "matching: 1\n"
    assert stored() == before


def test_pausing_keeps_other_notes_and_resuming_shows_them_first(punctual, ask, ids):
    assert ask("tasks", "pause", "--label", "env:prod", "--note", "upgrade", "--yes") == {"tasks": 1}
    assert ask("tasks", "pause", "night backup")["note"] == "disk is full"
    question = punctual("tasks", "resume", "--label", "env:prod", stdin="n\n", code=1).stderr
    assert "1 paused with the note: disk is full" in question
    assert ask("tasks", "pause", "night backup", "--note", "")["note"] is None


def test_bulk_methods_of_the_client_act_only_without_dry_run(url, ids):
    with Client(url, KEY) as client:
        for method, arguments in [
            (client.retry_runs, {"task_id": ids["active"]}),
            (client.cancel_runs, {"state": "pending"}),
            (client.pause_tasks, {"label": ["env:prod"], "note": "upgrade"}),
            (client.resume_tasks, {"note": "upgrade"}),
            (client.delete_tasks, {"state": "active"}),
            (client.create_tasks, {"tasks": [{"target": "debug.echo", "schedule": {"type": "now"}}]}),
        ]:
            before = stored()
            assert len(method(**arguments, dry_run=True)["items"]) == 1
            assert stored() == before
            method(**arguments)
            assert stored()["audit"] != before["audit"]
        assert client.pause_task("night backup")["note"] == "disk is full"


def test_the_client_sends_a_query_that_is_written_in_the_path(url, ids):
    before = stored()
    with Client(url, KEY) as client:
        assert client.post("/tasks/bulk/delete?dry_run=1", {"label": "env:prod"})["tasks"] == 2
        assert client.get("/tasks?limit=1", {"state": "paused"})["items"][0]["name"] == "night backup"
        assert len(client.get("/tasks?limit=1")["items"]) == 1
        with pytest.raises(Rejected, match="dry_run"):
            client.delete("/tasks/by-name/daily report?dry_run=1")
    assert stored() == before

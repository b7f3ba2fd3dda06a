"""The command line warns if a file has an older version than its task."""

import json

import pytest


@pytest.mark.parametrize("command", ["tasks change {} --file", "tasks create --replace --file", "import"])
def test_a_stale_version_in_a_file_gets_a_warning(punctual, task, tmp_path, command):
    file = tmp_path / "task.json"
    file.write_text(json.dumps(task))
    punctual("tasks", "change", task["id"], "--priority", "1")
    assert "If-Match" in punctual(*command.format(task["id"]).split(), str(file)).stderr

"""The export of each release can be imported, although some of its tasks have ended since."""

import json

import pytest
import releases
from support.api_calls import GOOD, HOURLY
from support.chains import after

from app.tasks.import_export.imported_states import ENDED_WARNING

API = "/api/v1"
ENDED = {"schedule": HOURLY, "ends_at": "2020-01-01T00:00:00Z"}
LAST_DAY_HAS_PASSED = {"type": "rrule", "rule": "FREQ=DAILY;COUNT=3", "starts": "2020-01-01T00:00:00Z"}


@pytest.fixture
def line():
    """Return a line as the oldest release has exported it."""
    return json.loads(releases.lines(releases.NAMES[0], "tasks.jsonl")[0]) | {"name": "old"}


def state_of(client, name):
    return client.get(f"{API}/tasks/by-name/{name}").json["state"]


@pytest.mark.parametrize("fields", [ENDED, {"schedule": LAST_DAY_HAS_PASSED}])
def test_an_exported_task_that_has_ended_is_imported_as_completed(client, punctual, line, fields):
    lines = [line | fields, line | {"name": "running"}, line | {"name": "next", "schedule": after("old")}]
    text = "\n".join(map(json.dumps, lines))
    assert ENDED_WARNING in punctual("import", "-", stdin=text).output
    assert [state_of(client, name) for name in ("old", "running")] == ["completed", "active"]
    assert "3 unchanged" in punctual("import", "-", stdin=text).output


def test_an_exported_one_off_task_that_is_overdue_still_runs(client, line):
    overdue = line | {"schedule": {"type": "once", "at": "2020-01-01T00:00:00Z"}, "catchup": {"window": None}}
    assert client.post(f"{API}/tasks/import", json={"items": [overdue]}).status_code == 200
    task = client.get(f"{API}/tasks/by-name/old").json
    assert (task["state"], task["next_run_at"]) == ("active", "2020-01-01T00:00:00.000Z")


@pytest.mark.parametrize("fields", [ENDED, {"schedule": LAST_DAY_HAS_PASSED}])
def test_a_typed_task_that_can_never_run_is_refused(client, fields):
    response = client.post(f"{API}/tasks/import", json={"items": [GOOD | {"name": "typed"} | fields]})
    assert response.status_code == 422
    assert "would never run" in response.text


@pytest.mark.parametrize("schedule", [{"type": "cron", "expression": "0 0 30 2 *"}, {"type": "cron"}])
def test_an_exported_line_with_a_mistyped_schedule_is_refused(client, line, schedule):
    assert client.post(f"{API}/tasks/import", json={"items": [line | {"schedule": schedule}]}).status_code == 422

"""An administrator's export fills an empty system."""

import json
from uuid import uuid4

import pytest
from sqlalchemy import text
from support.api_calls import GOOD, HOURLY
from support.chains import after

from app import db
from punctual.cli.importers import upload
from web.schemas.tasks import tasks as task_schemas


def test_a_complete_export_restores_limits_states_and_secrets(client, register, punctual):
    for name in ("crm", "unused", "gone"):
        client.put(f"/api/v1/limits/{name}", json={"concurrency": 2})
    register(name="crm", limit="crm", kwargs={"token": "s3cret"}, max_runs=5)
    client.post(f"/api/v1/tasks/{register(name='paused', limit='gone')['id']}/pause", json={"note": "repair"})
    client.delete("/api/v1/limits/gone")
    with db.transaction() as session:
        session.execute(text("UPDATE tasks SET run_count = 3"))
    assert "s3cret" not in punctual("export").stdout
    exported = punctual("export", "--complete").stdout
    with db.transaction() as session:
        session.execute(text("DELETE FROM tasks; DELETE FROM limits"))
    punctual("import", "-", "--dry-run", stdin=exported)
    assert punctual("export", "--complete").stdout == ""
    punctual("import", "-", stdin=exported)
    with db.transaction() as session:
        rows = session.execute(text('SELECT state, note, kwargs, "limit", run_count FROM tasks ORDER BY name')).all()
    assert rows == [("active", None, {"token": "s3cret"}, "crm", 3), ("paused", "repair", {}, None, 0)]
    assert punctual("export", "--complete").stdout == exported
    assert "2 unchanged" in punctual("import", "-", stdin=exported).output


def test_only_administrators_get_a_complete_export(app, make_key):
    headers = {"Authorization": f"Bearer {make_key('editor')['key']}"}
    assert app.test_client().get("/api/v1/tasks/export?complete=1", headers=headers).status_code == 403


def test_an_export_of_an_earlier_release_is_imported_without_the_limits_of_punctual(client, punctual):
    ended = GOOD | {"name": "ended", "schedule": HOURLY, "ends_at": "2020-01-01T00:00:00Z", "state": "paused"}
    limit = {"kind": "limit", "name": "punctual.retry.default", "concurrency": None, "per_second": None}
    punctual("import", "-", stdin=f"{json.dumps(limit)}\n{json.dumps(ended)}")
    assert client.get("/api/v1/tasks/by-name/ended").json["state"] == "paused"


@pytest.mark.parametrize("fields", [{"target": "punctual.canary"}, {"kwargs": {"token": "***"}}, {"limit": "unknown"}])
def test_a_line_of_a_complete_export_is_refused_with_an_error_that_no_task_can_have(client, fields):
    line = GOOD | {"name": "edited", "origin": {"id": str(uuid4())}} | fields
    assert client.post("/api/v1/tasks/import", json={"items": [line]}).status_code == 422


@pytest.mark.slow
def test_a_task_with_a_thousand_followers_is_exported_and_imported(client, register, punctual):
    register(name="first")
    items = [GOOD | {"name": f"a-{number}", "schedule": after("first")} for number in range(1000)]
    assert client.post("/api/v1/tasks/bulk", json={"items": items}).status_code == 201
    exported = punctual("export", "--complete").stdout
    with db.transaction() as session:
        session.execute(text("DELETE FROM tasks"))
    assert "1001 created" in punctual("import", "-", stdin=exported).stderr


@pytest.mark.parametrize("option", ["--dry-run", "--skip-unconvertible"])
def test_a_chain_that_exceeds_a_batch_is_divided(client, ask, monkeypatch, option):
    monkeypatch.setattr(upload, "MAX_ITEMS", 3)
    monkeypatch.setattr(task_schemas, "MAX_BULK", 3)
    items = [GOOD | {"name": f"n{number}", "schedule": after(f"n{number + 1}")} for number in range(6)]
    lines = json.dumps([*items, GOOD | {"name": "n6"}])
    result = ask("import", "-", option, stdin=lines)
    assert sorted(result["created"]) == [f"n{number}" for number in range(7)]
    assert len(client.get("/api/v1/tasks").json["items"]) == (0 if option == "--dry-run" else 7)


def test_a_prefix_also_applies_to_the_predecessors_in_the_file(register, punctual, ask):
    other = register(name="extract", labels={"team": "a"})
    lines = json.dumps([GOOD | {"name": "extract"}, GOOD | {"name": "load", "schedule": after("extract")}])
    assert ask("import", "-", "--prefix", "b-", stdin=lines)["links"]["b-load"]["task"] == "b-extract"
    alone = json.dumps(GOOD | {"name": "load", "schedule": after("extract")})
    assert f"extract ({other['id']}, team:a)" in punctual("import", "-", "--dry-run", stdin=alone).stdout

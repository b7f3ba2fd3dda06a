"""An administrator's export fills an empty system."""

from sqlalchemy import text

from app import db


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

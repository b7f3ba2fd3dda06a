"""An import disables and enables tasks, whatever an operator has paused."""

import json

import pytest


@pytest.mark.parametrize(("is_enabled", "state"), [(False, "paused"), (True, "active")])
def test_a_row_that_changes_in_a_maintenance_decides_after_it(client, punctual, tmp_path, is_enabled, state):
    def import_row(enabled):
        row = {"name": "dunning", "task": "debug.echo", "interval": 1, "enabled": enabled}
        tables = {"intervalschedule": {"every": 1, "period": "days"}, "periodictask": row}
        rows = [{"model": f"django_celery_beat.{name}", "pk": 1, "fields": fields} for name, fields in tables.items()]
        file = tmp_path / "rows.json"
        file.write_text(json.dumps(rows))
        punctual("import", str(file), "--from", "django-celery-beat", "--owner", "rows", "--timezone", "UTC")

    import_row(True)
    import_row(not is_enabled)
    client.post("/api/v1/tasks/bulk/pause", json={"state": "active", "note": "deploy"})

    import_row(is_enabled)

    assert client.get("/api/v1/tasks/by-name/dunning").json["note"] == "deploy"
    client.post("/api/v1/tasks/bulk/resume", json={"note": "deploy"})
    assert client.get("/api/v1/tasks/by-name/dunning").json["state"] == state

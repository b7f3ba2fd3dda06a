"""The real code of 0.5.0 knows only one pause. Its disabled tasks stay disabled in a migration and an import."""

import json
from functools import partial

import pytest
from support import old_api
from support.app_entries import API, HOURLY, SOURCE, entry, sync
from support.shards import connect
from support.stores import DATABASE, new_database

from deploy.server.backups import restore

pytestmark = [pytest.mark.slow, pytest.mark.real_clock]


@pytest.fixture(scope="module")
def start_old(tmp_path_factory):
    return partial(old_api.start, old_api.extract(tmp_path_factory.mktemp("release") / "old", "5a832f5"))


def stops(client):
    tasks = client.get(f"{API}/tasks").json["items"]
    return {task["name"]: (task["state"], task["note"], task["disabled_reason"]) for task in tasks}


def test_the_notes_of_an_old_database_and_of_its_export_become_reasons(start_old, client):
    with new_database(f"{DATABASE}_notes") as url:
        restore.migrate(url, "0124")
        with connect(url) as connection:
            connection.execute(
                "INSERT INTO targets (name, queue, signature, documentation, last_seen_at)"
                " VALUES ('debug.echo', 'default', '()', '', now())"
            )
        with start_old(DATABASE_URL=url) as old:
            sync(old, *map(entry, ["app", "rejected", "released", "both", "paused"]))
            old.post(f"{API}/tasks", json={"name": "import", "target": "debug.echo", "schedule": HOURLY})
            for name, note in {"import": "disabled in the imported schedule", "both": "wait", "paused": "wait"}.items():
                old.post(f"{API}/tasks/bulk/pause", json={"q": name, "note": note})
            sync(old, entry("app", None), entry("both", None), entry("rejected", priority=99))
            old.post(f"{API}{SOURCE}/release", json={})
            lines = old.ask("GET", f"{API}/tasks/export?complete=1").text.splitlines()
        restore.migrate(url)
        with connect(url) as connection:
            migrated = set(connection.execute("SELECT name, disabled_reason, is_also_paused FROM tasks"))
            gates = connection.execute("SELECT source FROM source_gates").fetchall()

    assert gates == [], "0.5.0 touches no gate, so the first new beat would hold the tasks for a minute"
    reasons = {name: name for name in ("app", "rejected", "released", "import")} | {"paused": None}
    assert migrated == {("both", "app", True), *((name, reason, False) for name, reason in reasons.items())}
    client.post(f"{API}/tasks/import", json={"items": [json.loads(line) for line in lines]})
    assert {name: stop[2] for name, stop in stops(client).items()} == reasons | {"both": None}

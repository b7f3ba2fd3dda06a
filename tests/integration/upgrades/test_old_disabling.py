"""The real code of 0.5.0 knows only one pause. Its disabled tasks stay disabled in a migration and an import."""

import json
import os
import subprocess
import sys
from contextlib import contextmanager
from types import SimpleNamespace

import pytest
from support.app_entries import API, HOURLY, SOURCE, entry, sync
from support.callers import KEY
from support.shards import connect
from support.stores import DATABASE, new_database

from deploy import restore
from drill import previous_release

pytestmark = [pytest.mark.slow, pytest.mark.real_clock]

SERVER = """
import json, sys
answers, sys.stdout = sys.stdout, sys.stderr
from web import main

client = main.create_app().test_client()
for method, path, body in map(json.loads, sys.stdin):
    response = client.open(path, method=method, json=body, headers={"Authorization": f"Bearer {sys.argv[1]}"})
    answer = {"status_code": response.status_code, "text": response.text, "json": response.get_json(silent=True)}
    print(json.dumps(answer), file=answers, flush=True)
"""


class Old:
    """The API of 0.5.0."""

    def __init__(self, process):
        self.process = process

    def ask(self, method, path, body=None):
        print(json.dumps([method, path, body]), file=self.process.stdin, flush=True)
        response = SimpleNamespace(**json.loads(self.process.stdout.readline()))
        assert response.status_code < 300, response.text
        return response

    def post(self, path, json):
        return self.ask("POST", path, json)


@pytest.fixture(scope="module")
def start_old(tmp_path_factory):
    if not previous_release.is_there():
        pytest.skip("needs git, and the history of this repository")
    files = previous_release.extract(tmp_path_factory.mktemp("release") / "old", "5a832f5")

    @contextmanager
    def start(**settings):
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True}
        with subprocess.Popen(
            [sys.executable, "-c", SERVER, KEY], cwd=files, env=os.environ | settings, **pipes
        ) as process:
            yield Old(process)

    return start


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

"""A data folder of `punctual server --shards 2` keeps opening."""

import zlib
from datetime import UTC, datetime
from uuid import UUID, uuid4

import pytest
from releases.comparison import CHANGING, known_part
from releases.local_server import environment, execute, server
from support.stores import ROOT, need, poll

from deploy.server.stores import embedded_stores
from drill import previous_release

RELEASE = "e651ec8"
"""The first release with shards."""

SHARDS = (0, 1)
FEW_PROCESSES = {
    "PUNCTUAL_SERVER_BEATS": "1",
    "PUNCTUAL_SERVER_FLOWER": "off",
    "PUNCTUAL_WEB_PROCESSES": "1",
    "PUNCTUAL_WORKER_MIN_PROCESSES": "1",
}
CALENDAR = {"holidays": "DE-BY", "closed": ["2090-06-23"]}
PAYROLL = {
    "schedule": {"type": "cron", "expression": "0 9 25 6 *", "calendar": "office", "on_closed": "previous"},
    "starts_at": "2090-01-01T00:00:00Z",
}


def get(api, path, **query):
    return api.get(path, params=query).raise_for_status().json()


def create_in(api, shard, **fields):
    """Create a task with an idempotency key that leads to this shard."""
    key = uuid4().hex
    while zlib.crc32(key.encode()) % len(SHARDS) != shard:
        key = uuid4().hex
    response = api.post("/tasks", json={"target": "debug.echo"} | fields, headers={"Idempotency-Key": key})
    assert response.is_success, response.text
    assert UUID(response.json()["id"]).int % len(SHARDS) == shard
    return response.json()


def wait_for_run(api, task, matches):
    """Return a run of the task that has succeeded and for which `matches` is true."""

    def find():
        runs = get(api, f"/tasks/{task['id']}/runs", state="succeeded")["items"]
        return next(filter(matches, runs), None)

    return poll(find, within=30, every=0.2)


def run_chain(api, predecessor, follower):
    """Run the predecessor by hand. Return its run and that of the follower."""
    cause = execute(api, predecessor)
    return [cause, wait_for_run(api, follower, lambda run: run["caused_by"] == cause["id"])]


def content(api, paths):
    """Return the response for each path, without the fields that depend on the time."""
    responses = {}
    for path in paths:
        responses[path] = {name: value for name, value in get(api, path).items() if name not in CHANGING}
    return responses


@pytest.mark.processes
@pytest.mark.timeout(600)
def test_a_data_folder_with_two_shards_opens_with_all_its_content(tmp_path):
    need("git, and the history of this repository", there=previous_release.is_there())
    old_root, log = previous_release.extract(tmp_path / "release", RELEASE), tmp_path / "output"
    env = environment() | FEW_PROCESSES
    with embedded_stores.temporary_folder() as folder:
        with server(old_root, folder / "data", log, env, "--shards", "2") as api:
            api.put("/calendars/office", json=CALENDAR).raise_for_status()
            payrolls = [create_in(api, shard, **PAYROLL) for shard in SHARDS]
            follower = create_in(api, 1, schedule={"type": "after", "task": payrolls[0]["id"]})
            runs = run_chain(api, payrolls[0], follower)
            recurring = [create_in(api, shard, schedule={"type": "interval", "every": 2}) for shard in SHARDS]
            paths = ["/calendars/office"]
            paths += [f"/tasks/{task['id']}" for task in (*payrolls, follower)]
            paths += [f"/runs/{run['id']}" for run in runs]
            stored = content(api, paths)
            stored[f"/tasks/{follower['id']}"]["catchup"]["policy"] = "all"  # the effect of migration 0154
        stopped_at = datetime.now(UTC)

        with server(ROOT, folder / "data", log, env) as api:  # without the option, a start keeps the shards
            assert "warning" not in log.read_text()
            assert len(get(api, "/cluster")["shards"]) == len(SHARDS)
            assert known_part(content(api, paths), stored) == stored
            for task in recurring:
                wait_for_run(api, task, lambda run: datetime.fromisoformat(run["scheduled_for"]) > stopped_at)
            run_chain(api, payrolls[0], follower)
            assert len(get(api, f"/tasks/{follower['id']}/runs")["items"]) == 2

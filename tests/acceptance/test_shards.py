"""Two shards with their own beats and workers, behind one web. Both databases are in the tests' server."""

import zlib
from contextlib import closing
from datetime import UTC, datetime, timedelta
from uuid import UUID, uuid4

import httpx
import pytest
from kombu import Connection
from support.shards import connect
from support.shop import serving
from support.stores import BROKER, DATABASE, SLOWDOWN, new_database, poll

from drill.app_client import AppClient
from drill.history import Answer
from drill.stack import split

SHARDS = (0, 1)
NOW = {"type": "now"}
OWN_QUEUES = ("shard1.default", "shard1.punctual", "punctual.deferred.shard1")


@pytest.fixture(scope="module")
def stack(make_stack):
    """A stack after its split, with a beat and a worker for each shard."""
    stack = make_stack(BROKER)
    delete_queues(stack)
    with new_database(f"{DATABASE}_second_shard") as url:
        stack.env |= {"PUNCTUAL_SHARD_URLS": url, "PUNCTUAL_EXTERNAL_TARGETS": "shop.*@shop"}
        split(stack.env)
        try:
            stack.start("web")
            for shard in SHARDS:
                stack.start("beat", shard + 1, PUNCTUAL_SHARD=str(shard))
                stack.start("worker", shard + 1, PUNCTUAL_SHARD=str(shard))
            poll(lambda: all(stack.nodes["worker", shard + 1].ready() for shard in SHARDS), within=90, every=0.2)
            stack.wait_ready()
            yield stack
        finally:
            stack.stop_all()
    delete_queues(stack)


@pytest.fixture(scope="module")
def shop(stack):
    with serving(stack, "--concurrency=1") as worker:
        poll(lambda: "shop.sell" in stack.api.get("/targets").text, within=60, every=0.2)
        yield worker


def delete_queues(stack):
    if BROKER == "rabbitmq":
        with Connection(stack.env["BROKER_URL"]) as connection:
            for name in OWN_QUEUES:
                connection.default_channel.queue_delete(name)


def key_for(shard):
    """Return an idempotency key that leads to this shard."""
    key = str(uuid4())
    while zlib.crc32(key.encode()) % len(SHARDS) != shard:
        key = str(uuid4())
    return key


def create_in(stack, shard, **fields):
    body = {"target": "debug.echo", "schedule": NOW} | fields
    answer = stack.api.post("/tasks", json=body, headers={"Idempotency-Key": key_for(shard)})
    assert answer.status_code == httpx.codes.CREATED, answer.text
    return answer.json()


def shards_with(stack, run):
    """Return the shards whose own table has this run."""
    found = []
    for shard, url in enumerate((stack.env["DATABASE_URL"], stack.env["PUNCTUAL_SHARD_URLS"])):
        with connect(url) as connection:
            if connection.execute("SELECT FROM public.runs WHERE id = %s", [UUID(run["id"])]).rowcount:
                found.append(shard)
    return found


def succeeded_in(stack, shard, task):
    """Wait for the only run of a task, and return its details."""
    [run] = stack.ended(task, within=60)
    assert (run["state"], shards_with(stack, run)) == ("succeeded", [shard]), run
    return stack.api.get(f"/runs/{run['id']}").json()


def defer(stack, app):
    """Let the app defer a call, and return its task."""
    call_id, call = str(uuid4()), {"target": "shop.sell", "kwargs": {"item": "coffee"}}
    assert app.defer(call_id, call, datetime.now(UTC) + timedelta(seconds=2)) == Answer.ACKNOWLEDGED
    [task] = poll(lambda: stack.api.get("/tasks", params={"q": call_id}).json()["items"], within=60, every=0.2)
    return task


def test_each_shard_executes_its_tasks_with_its_own_worker(stack):
    tasks = [create_in(stack, shard) for shard in SHARDS]
    runs = [succeeded_in(stack, shard, tasks[shard]) for shard in SHARDS]
    for shard in SHARDS:
        assert stack.nodes["worker", shard + 1].hostname() in runs[shard]["worker"]
    assert {run["id"] for run in runs} <= {run["id"] for run in stack.api.get("/runs").json()["items"]}


def test_a_chain_passes_to_the_other_shard_and_back(stack):
    first = create_in(stack, 0, schedule={"type": "interval", "every": 86400, "anchor": "2099-01-01T00:00:00Z"})
    second = create_in(stack, 1, schedule={"type": "after", "task": first["id"]})
    third = create_in(stack, 0, schedule={"type": "after", "task": second["id"]})
    assert stack.api.post(f"/tasks/{first['id']}/run").is_success
    runs = [succeeded_in(stack, shard, task) for shard, task in ((0, first), (1, second), (0, third))]
    assert [run["caused_by"] for run in runs] == [None, runs[0]["id"], runs[1]["id"]]


def test_a_run_of_a_connected_app_is_recorded_in_the_second_shard(stack, shop):
    run = succeeded_in(stack, 1, create_in(stack, 1, target="shop.sell", args=["tea"]))
    assert (run["result"]["item"], run["result"]["run"]) == ("tea", run["id"])


def test_a_deferred_call_is_stored_and_recorded_in_the_second_shard(stack, shop):
    with closing(AppClient(stack.env["BROKER_URL"])) as app:
        task = defer(stack, app)
        while UUID(task["id"]).int % len(SHARDS) != 1:  # the app draws the id, which decides the shard
            task = defer(stack, app)
    assert succeeded_in(stack, 1, task)["result"]["item"] == "coffee"


@pytest.mark.parametrize("kind", ["web", "beat", "worker"])
def test_a_process_stops_with_one_line_if_its_settings_contradict_the_shards(stack, kind):
    swapped = {"DATABASE_URL": stack.env["PUNCTUAL_SHARD_URLS"], "PUNCTUAL_SHARD_URLS": stack.env["DATABASE_URL"]}
    cases = {
        "DATABASE_URL: this database is shard 1, not 0. Correct the order of the URLs": swapped,
        "PUNCTUAL_BUCKETS: must be 16, because the tasks are divided among the shards by it": {
            "PUNCTUAL_BUCKETS": "32"
        },
    }
    for message, settings in cases.items():
        node = stack.start(kind, 3, **settings)
        assert node.container.wait(60 * SLOWDOWN) == 1
        # gunicorn and Celery print their own first lines, and buffers decide the order
        assert [line for line in node.logs().splitlines() if line.startswith("punctual")] == [f"punctual: {message}"]
        assert "Traceback" not in node.logs()

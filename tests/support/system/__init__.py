"""Punctual in the test's process: the API, a beat, workers and connected apps, on real PostgreSQL and Redis.

Nothing happens by itself, and time stands still. A test calls the steps of `System`, or those of its parts, in any
order. No step waits, so the same steps give the same result on any machine.

Use `advance` for a long wait, such as a backoff. A jump of over 3 s looks like an outage of PostgreSQL to the beat, so
use `run_for` if leases matter. A target cannot be interrupted. Only `add_worker(LoopWorker)` has an event loop.

With `@pytest.mark.parametrize("shard_count", [1, 2])`, a test also runs on two shards. Each has one of the `beats` and
one of the `workers`, and `create(shard=1)` places a task. A test that needs many empty systems, such as one for each
example of Hypothesis, takes the fixture `make_system` and opens each by `with make_system() as system`.
"""

import pytest

from app import shards
from support.shards import key_for
from support.system.beat import Beat
from support.system.connected_app import ConnectedApp
from support.system.worker import Worker

API = "/api/v1"

MAX_ROUNDS = 1_000
"""Rounds after which `settle` assumes that messages cause each other for ever."""


class System:
    """Starts with a beat and a worker in each shard. `beat` and `worker` are those of the first shard."""

    def __init__(self, client, clock, broker):
        self.client = client
        self.clock = clock
        self.broker = broker
        self.beats = [Beat(shard) for shard in range(shards.count())]
        self.workers = []
        self.apps = []
        for shard in range(shards.count()):
            self.add_worker(shard=shard)
        self.beat, self.worker = self.beats[0], self.workers[0]
        self.settle()

    def add_worker(self, kind=Worker, **options):
        worker = kind(self.broker, f"worker{len(self.workers) + 1}@test", **options)
        self.workers.append(worker)
        worker.step()
        return worker

    def add_app(self, **options):
        """Start a worker of the app `shop`, and let it announce its targets."""
        app = ConnectedApp(self.broker, self.workers, f"shop{len(self.apps) + 1}@test", **options)
        self.apps.append(app)
        self.settle()
        return app

    def close(self):
        for part in (*self.beats, *self.apps, *self.workers):
            part.close()

    # Steps

    def advance(self, seconds):
        """Move the clocks. No part works meanwhile, as if all processes had been stopped."""
        self.clock.advance(seconds)

    def tick(self):
        """Let each beat fire the due tasks and do the due chores."""
        for beat in self.beats:
            beat.step()

    def work(self):
        """Let each worker and app do its due work. Return whether any of them has received a message."""
        received = [part.step() for part in (*self.apps, *self.workers)]
        return any(received)

    def settle(self):
        """Tick and work until all deliverable messages are received."""
        for _ in range(MAX_ROUNDS):
            self.tick()
            if not self.work():
                return
        pytest.fail("the system does not settle")

    def run_for(self, seconds, step=1):
        """Let time pass while all parts work. A `step` above 3 s looks like an outage of PostgreSQL to the beat."""
        self.settle()
        for _ in range(round(seconds / step)):
            self.advance(step)
            self.settle()

    def run_until(self, look, within=10, step=1):
        """Let time pass until `look` returns a true value, and return that value."""
        deadline = self.clock.monotonic() + within
        self.settle()
        while not (value := look()):
            if self.clock.monotonic() >= deadline:
                pytest.fail(f"not within {within} s: {value!r}")
            self.advance(step)
            self.settle()
        return value

    def ended(self, *tasks, within=10, step=1):
        """Let time pass until each task has a run and all their runs have ended. Return the runs."""

        def look():
            runs = []
            for task in tasks:
                own_runs = self.runs(task)
                if not own_runs or not all(run["finished_at"] for run in own_runs):
                    return None
                runs += own_runs
            return runs

        return self.run_until(look, within, step)

    # The API

    def call(self, method, path, **options):
        """Send a request that must succeed, and return the JSON of its response."""
        response = self.client.open(f"{API}{path}", method=method, **options)
        assert response.status_code < 300, response.text
        return response.get_json(silent=True)

    def get(self, path, **query):
        return self.call("GET", path, query_string=query)

    def post(self, path, **body):
        return self.call("POST", path, json=body)

    def patch(self, path, **body):
        return self.call("PATCH", path, json=body)

    def create(self, shard=None, **fields):
        """Create a task. By default, it calls `debug.echo` now, in a random shard.

        `shard` is taken modulo the number of shards, so that the same test also runs on one database.
        """
        headers = {} if shard is None else key_for(shard % shards.count())
        defaults = {"target": "debug.echo", "schedule": {"type": "now"}}
        return self.call("POST", "/tasks", json=defaults | fields, headers=headers)

    def create_all(self, items):
        return self.post("/tasks/bulk", items=items)["items"]

    def runs(self, task):
        """Return the runs of a task, oldest slot first."""
        page = self.get("/runs", task_id=task["id"], limit=200)
        assert not page["next"], "the task has too many runs"
        return page["items"][::-1]

    def runs_of_target(self, target):
        """Return the runs of all tasks with this target."""
        page = self.get("/runs", limit=200)
        assert not page["next"], "there are too many runs"
        return [run for run in page["items"] if run["target"] == target]

    def attempts(self, run):
        return self.get(f"/runs/{run['id']}")["attempts"]

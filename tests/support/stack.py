"""Punctual as in production: the processes of the Procfile with real databases and a real broker."""

import os
import signal
import sys
from contextlib import contextmanager
from datetime import UTC, datetime, timedelta
from pathlib import Path

import httpx
from celery import Celery
from kombu import Connection
from pytest_celery import CeleryTestNode

from app.telemetry import metrics_server
from support.nodes import Container, Worker, WorkerContainer
from support.ports import free_port
from support.stores import SLOWDOWN, poll

DEFAULT_PROCESSES = (("web", 1), ("beat", 1), ("beat", 2), ("worker", 1))
"""The processes of a stack, by name and number."""

KEY = "punctual-test-key-for-every-test-here"
ENDED = {"succeeded", "failed", "cancelled", "skipped"}


def parse(moment):
    return datetime.fromisoformat(moment)


def at(seconds):
    """Return the time in `seconds` from now, as JSON."""
    return (datetime.now(UTC) + timedelta(seconds=seconds)).isoformat()


class Stack:
    """Processes that share a database, a Redis and a broker, and a client of their API."""

    def __init__(self, stores, engine):
        self.port = free_port()
        self.metrics_port = free_port(metrics_server.PORTS)
        self.engine = engine
        self.env = (
            {name: value for name, value in os.environ.items() if not name.startswith("PUNCTUAL_")}
            | stores
            | {
                "PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}",
                "HOST": "127.0.0.1",
                "PORT": str(self.port),
                "PUNCTUAL_METRICS_PORT": str(self.metrics_port),
                "SECRET_KEY": "a key that signs sessions in tests only",
                "PUNCTUAL_ADMIN_KEY": KEY,
                "PUNCTUAL_HTTP_ALLOW_PRIVATE": "on",
                "PUNCTUAL_RATE_LIMIT_PER_KEY": "0",
                "PUNCTUAL_RATE_LIMIT_PER_ADDRESS": "0",
                "LOG_FORMAT": "console",
            }
        )
        self.nodes = {}
        self.changed = set()
        """Processes that were started with other options or settings than usual."""
        self.app = Celery(broker=self.env["BROKER_URL"], set_as_current=False)
        self.app.conf.update(control_exchange="punctual", event_exchange="punctual.events")
        self.api = httpx.Client(
            base_url=f"http://127.0.0.1:{self.port}/api/v1", headers={"Authorization": f"Bearer {KEY}"}, timeout=60
        )

    def start(self, name, number=1, options="", **env):
        """Start a process of the Procfile as a node. It replaces an earlier one with this name and number."""
        if (name, number) in self.nodes:
            self.nodes[name, number].teardown()
        self.changed.discard((name, number))
        if options or env:
            self.changed.add((name, number))
        started = self.engine.procfile(f"{name}.{number}", name, options, self.env | env)
        is_worker = name == "worker"
        node = Worker(WorkerContainer(started), self.app) if is_worker else CeleryTestNode(Container(started))
        self.nodes[name, number] = node
        return node

    def start_worker(self, number=1, options="", **env):
        """Start a worker and wait until it is ready. It replaces an earlier one with this number, which is stopped."""
        if ("worker", number) in self.nodes:
            self.stop("worker", number)
        worker = self.start("worker", number, options, **env)
        poll(worker.ready, within=60, every=0.1)
        return worker

    def start_all(self, beats=2, **env):
        self.start("web", **env)
        for number in range(1, beats + 1):
            self.start("beat", number, **env)
        self.start_worker(**env)
        self.wait_ready()

    def restore(self):
        """Bring back the usual processes after tests that stopped, changed or added some. Delete leftover tasks."""
        for name, number in [node for node in self.nodes if node in self.changed or node not in DEFAULT_PROCESSES]:
            self.stop(name, number)
            self.nodes.pop((name, number)).teardown()
        for name, number in DEFAULT_PROCESSES:
            if (name, number) not in self.nodes or self.nodes[name, number].container.has_ended():
                node = self.start(name, number)
                if name == "worker":  # its targets are already known, so `wait_ready` would not wait for it
                    poll(node.ready, within=60, every=0.1)
        self.wait_ready()
        for state in ("active", "paused"):
            answer = self.api.post("/tasks/bulk/delete", json={"state": state})
            assert answer.status_code == httpx.codes.OK, answer.text

    def wait_ready(self):
        poll(self._is_ready, within=60, every=0.2)

    def _is_ready(self):
        try:
            if self.api.get(f"http://127.0.0.1:{self.port}/readyz", timeout=5).status_code != httpx.codes.OK:
                return False
            return any(target["name"] == "debug.echo" for target in self.api.get("/targets").json()["items"])
        except httpx.TransportError:
            return False

    def stop(self, name, number=1, sig=signal.SIGTERM, within=20):
        """End a node with a signal. Return its exit code."""
        node = self.nodes[name, number]
        node.kill(sig)
        return node.container.wait(within * SLOWDOWN)

    def stop_all(self):
        for node in self.nodes.values():
            node.kill(signal.SIGTERM)
        for name, number in self.nodes:
            self.stop(name, number)

    def close(self):
        """Remove all nodes, including those that did not stop."""
        for node in self.nodes.values():
            node.teardown()
        self.api.close()
        self.app.close()

    def tail(self, name, number=1, lines=30):
        return self.nodes[name, number].container.tail(lines)

    def depth(self, queue="default"):
        """Return the number of messages in a queue that no worker has fetched."""
        is_amqp = self.env["BROKER_URL"].startswith("amqp")
        options = {} if is_amqp else {"priority_steps": [0, 5]}
        with Connection(self.env["BROKER_URL"], transport_options=options) as connection:
            to = connection.default_channel
            return to.queue_declare(queue, passive=True).message_count if is_amqp else to._size(queue)

    def control(self, command, timeout=60, **arguments):
        """Return the answer of the only worker to `celery control COMMAND` or `celery inspect COMMAND`."""
        # A worker logs that it is ready just before it subscribes to commands on Redis, so the first may be lost.
        for seconds in (min(5, timeout), timeout):
            for answer in self.app.control.broadcast(
                command, arguments=arguments, reply=True, timeout=seconds, limit=1
            ):
                return next(iter(answer.values()))
        raise TimeoutError(f"no answer to {command}")

    @contextmanager
    def browser(self, key=KEY):
        """Sign in, and yield a client for the pages."""
        with httpx.Client(base_url=f"http://127.0.0.1:{self.port}", follow_redirects=True, timeout=60) as browser:
            form = browser.get("/sign-in")
            token = form.text.partition('name="csrf_token"')[2].partition('value="')[2].partition('"')[0]
            browser.post("/sign-in", data={"key": key, "csrf_token": token}, headers={"Referer": str(form.url)})
            yield browser

    def create(self, **fields):
        """Create a task. The default target is `debug.echo`."""
        answer = self.api.post("/tasks", json={"target": "debug.echo"} | fields)
        assert answer.status_code == httpx.codes.CREATED, answer.text
        return answer.json()

    def runs(self, task, **query):
        """Return all runs of a task, oldest slot first."""
        items, after = [], None
        while True:
            page = self.api.get(
                f"/tasks/{task['id']}/runs", params={"limit": 200} | query | ({"after": after} if after else {})
            )
            assert page.status_code == httpx.codes.OK, page.text
            items += page.json()["items"]
            after = page.json()["next"]
            if not after:
                return items[::-1]

    def ended(self, task, count=1, within=15.0):
        """Wait until a task has `count` runs and all have ended. Return them."""

        def look():
            runs = self.runs(task)
            return runs if len(runs) >= count and all(run["state"] in ENDED for run in runs) else None

        return poll(look, within, every=0.1)

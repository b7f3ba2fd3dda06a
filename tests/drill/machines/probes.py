"""Observers of a trial: writes to each store without Punctual, API requests, and the operator's webhook."""

import json
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from datetime import UTC, datetime
from http import HTTPStatus
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from uuid import uuid4

import amqp
import httpx
import psycopg

from drill.machines import network
from drill.machines.cluster import ERRORS, PROBE_QUEUE, Cluster
from drill.machines.figures import Observations, Request
from drill.machines.machine import Machine

WRITE_INTERVAL = 0.25
REQUEST_INTERVAL = 1.0


class Probes:
    """Each machine has its own probes, so that a silent machine does not delay the others'. A context manager."""

    def __init__(self, cluster: Cluster, api: httpx.Client, seen: Observations) -> None:
        self.cluster = cluster
        self.api = api
        self.seen = seen
        self._stopping = threading.Event()

    def __enter__(self) -> None:
        _in_background(self._keep_requesting)
        for machine in self.cluster.machines:
            for probe in (self._write_to_postgresql, self._write_to_redis, self._write_to_rabbitmq):
                _in_background(self._repeat, probe, machine)

    def __exit__(self, *_: object) -> None:
        self._stopping.set()

    def _repeat(self, probe: Callable[[Machine], Iterator[str]], machine: Machine) -> None:
        while not self._stopping.wait(WRITE_INTERVAL):
            with suppress(*ERRORS):
                for store in probe(machine):
                    if machine.address != self.seen.cut_off:  # its old Redis master still accepts writes
                        self.seen.writes[store].append(datetime.now(UTC))

    def _write_to_postgresql(self, machine: Machine) -> Iterator[str]:
        url = self.cluster.database_url("postgres", machine)
        with psycopg.connect(url, autocommit=True, target_session_attrs="any") as connection:
            while not self._stopping.wait(WRITE_INTERVAL):
                if connection.execute("SELECT pg_is_in_recovery()").fetchone() == (False,):
                    connection.execute("INSERT INTO probe DEFAULT VALUES")
                    yield "PostgreSQL"

    def _write_to_redis(self, machine: Machine) -> Iterator[str]:
        with self.cluster.sentinel(machine) as sentinel, self.cluster.redis(machine) as server:
            while not self._stopping.wait(WRITE_INTERVAL):
                if sentinel.sentinel_master("punctual")["ip"] == machine.address:
                    server.set("probe", 1)
                    yield "Redis"

    def _write_to_rabbitmq(self, machine: Machine) -> Iterator[str]:
        with self.cluster.broker(machine) as connection:
            channel = connection.channel()
            while not self._stopping.wait(2 * WRITE_INTERVAL):
                channel.basic_publish(amqp.Message(""), routing_key=PROBE_QUEUE, confirm_timeout=1)
                yield "RabbitMQ"

    def _keep_requesting(self) -> None:
        """Do not wait for the previous answer, because slow periods would then have fewer requests."""
        while not self._stopping.wait(REQUEST_INTERVAL):
            _in_background(self._create_task)

    def _create_task(self) -> None:
        task = {"name": f"probe-{uuid4().hex}", "target": "debug.echo", "schedule": {"type": "once", "in": 3600}}
        at, began = datetime.now(UTC), time.monotonic()
        try:
            answer = str(self.api.post("/tasks", json=task).status_code)
        except ERRORS as exc:
            answer = type(exc).__name__
        self.seen.requests.append(Request(at, time.monotonic() - began, answer))


@contextmanager
def webhook(seen: Observations) -> Iterator[str]:
    """Collect Punctual's notifications, and yield the URL for them."""

    class Handler(BaseHTTPRequestHandler):
        def do_POST(self) -> None:
            body = self.rfile.read(int(self.headers["Content-Length"]))
            seen.notifications.append((datetime.now(UTC), json.loads(body)))
            self.send_response_only(HTTPStatus.NO_CONTENT)
            self.end_headers()

    host = network.address(network.ROUTER)
    with ThreadingHTTPServer((host, 0), Handler) as server:
        _in_background(server.serve_forever)
        try:
            yield f"http://{host}:{server.server_port}/"
        finally:
            server.shutdown()


def _in_background(function: Callable[..., None], *args: object) -> None:
    threading.Thread(target=function, args=args, daemon=True).start()

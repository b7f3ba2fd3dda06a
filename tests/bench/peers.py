"""The bursts of `bench.shapes` with Punctual and with other programs: a bare client, pg-boss and graphile-worker.

Each program reads its work as one line of JSON, prints `ready` before the slot and `done` after its last call, and then
waits, so that its processor time can be read.
"""

import json
import math
import os
import shutil
import subprocess
import sys
import threading
import time
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Any

import psutil
from sqlalchemy import make_url

from app import machine
from bench import environment, history, http, scale, shapes, usage
from bench.environment import NotReached
from bench.figures import PG_BOSS, Figure, round_lines
from bench.receiver import HOSTS
from bench.shapes import Shape

NODE_PEERS = Path(__file__).parent / "node_peers"

CONNECTIONS = 1_000
"""As many as a worker with default settings opens to one host."""

ENCRYPTED_CONNECTIONS = 500
"""For all hosts together. pg-boss also runs with as many as Punctual has opened, if those are more."""

TIMEOUT = 300.0


def compare(shape: Shape, *variants: Shape) -> list[Figure]:
    """Measure a shape beside pg-boss's fastest run, which also counts for the variants."""
    figures = http.burst(shape)
    for variant in variants:
        history.reset()
        figures += http.burst(variant)
    runs = []
    for connections in connection_limits(shape, figures):
        environment.clean()  # so that PostgreSQL does not vacuum Punctual's tables meanwhile
        run = pg_boss(shape, connections)
        if not scale.is_tiny():
            print(f"at most {connections} connections per host:", *round_lines(run), sep="\n    ", file=sys.stderr)
        runs.append(run)
    others = fastest(shape, runs)
    for each in (shape, *variants):
        figures += [replace(figure, name=figure.name.replace(shape.name, each.name)) for figure in others]
    return figures


def connection_limits(shape: Shape, own: Sequence[Figure]) -> list[int]:
    """Return the connections per host for each run of pg-boss: its usual number, and Punctual's if that is higher."""
    usual = _usual_connections(shape)
    if not shape.is_encrypted:
        return [usual]
    opened = math.ceil(_value(own, shape.connections_name) / shape.hosts)
    if opened <= usual:
        return [usual]
    return [usual, opened]


def fastest(shape: Shape, runs: Sequence[list[Figure]]) -> list[Figure]:
    return min(runs, key=lambda run: _value(run, shape.arrival_name))


def _value(figures: Sequence[Figure], name: str) -> float:
    [value] = [figure.value for figure in figures if figure.name == name]
    return value


def _usual_connections(shape: Shape) -> int:
    if shape.is_encrypted:
        return ENCRYPTED_CONNECTIONS // shape.hosts
    return CONNECTIONS


instant = partial(compare, shapes.INSTANT, shapes.LIMITED)
spread = partial(compare, shapes.SPREAD)
small = partial(compare, shapes.SMALL)
double = partial(compare, shapes.DOUBLE)
huge = partial(compare, shapes.HUGE)
https = partial(compare, shapes.HTTPS, shapes.HTTP2)
https_50 = partial(compare, shapes.HTTPS_50)
redis_50 = partial(compare, shapes.REDIS_50)
http2_50 = partial(compare, shapes.HTTP2_50)


def bare(shape: Shape = shapes.INSTANT) -> list[Figure]:
    return _burst("bare pycurl", shape, [sys.executable, "-m", "bench.bare_client"], processes=2, servers={})


def pg_boss(shape: Shape = shapes.INSTANT, connections: int | None = None) -> list[Figure]:
    return _burst_in_node(PG_BOSS, shape, "pg_boss.mjs", schema="pgboss", connections=connections)


def pg_boss_at_slot() -> list[Figure]:
    return _burst_in_node(PG_BOSS, shapes.AT_SLOT, "pg_boss.mjs", "--at-slot", schema="pgboss")


def graphile_worker(shape: Shape = shapes.INSTANT) -> list[Figure]:
    return _burst_in_node("graphile-worker", shape, "graphile_worker.mjs", schema="graphile_worker")


def _burst_in_node(
    system: str, shape: Shape, program: str, *options: str, schema: str, connections: int | None = None
) -> list[Figure]:
    if not (shutil.which("node") and shutil.which("npm")):
        raise NotReached(f"{system} needs Node.js 20 or later, and npm")
    install = ["npm", "install", "--no-package-lock", "--no-audit", "--ignore-scripts"]
    is_installed = (NODE_PEERS / "node_modules" / system).exists()
    if not is_installed and subprocess.call(install, cwd=NODE_PEERS, stdout=sys.stderr):
        raise NotReached(f"npm could not install {system}")
    servers = {"PostgreSQL": usage.postgresql()}
    with environment.connection() as database:
        try:
            command = ["node", str(NODE_PEERS / program), *options]
            return _burst(system, shape, command, processes=1, servers=servers, connections=connections)
        finally:
            database.execute(f"DROP SCHEMA IF EXISTS {schema} CASCADE")


def _burst(
    system: str,
    shape: Shape,
    command: Sequence[str],
    *,
    processes: int,
    servers: dict[str, list[psutil.Process]],
    connections: int | None = None,
) -> list[Figure]:
    """Measure a program. `connections` is the limit of each process for each host."""
    machine.allow_many_files()
    database = make_url(os.environ["DATABASE_URL"]).set(drivername="postgresql").render_as_string(hide_password=False)
    with http.receiving(shape) as receiver, ExitStack() as stack:
        next_call = receiver.calls(shape.path, HOSTS[: shape.hosts])
        calls = [next_call() | {"delay": delay} for delay in shape.delays()]
        slot = time.time() + 6 + len(calls) / 10_000  # time to start, and to store the jobs
        connections = connections or _usual_connections(shape) // processes
        work = {"slot": slot, "connections": connections, "database": database, "certificate": receiver.certificate}
        clients = [
            stack.enter_context(_running(command, work | {"calls": calls[number::processes]}))
            for number in range(processes)
        ]
        _expect(clients, "ready")
        time.sleep(max(0.0, slot - time.time() - 0.2))  # polling before the slot is no cost of the calls
        meter = usage.Meter({usage.CALLERS: clients, **servers})
        if time.time() > slot and not scale.is_tiny():
            raise NotReached(f"{system} was not ready at the slot")
        _expect(clients, "done")
        costs = meter.per_call(shape, system)
        last = max(receiver.wait_for(len(calls), within=5).values())
        return [shape.last_arrival(last - slot, system), *receiver.connections(shape, system), *costs]


@contextmanager
def _running(command: Sequence[str], work: dict[str, Any]) -> Iterator[psutil.Popen]:
    with psutil.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as client:
        timer = threading.Timer(TIMEOUT, client.kill)
        timer.start()
        try:
            print(json.dumps(work), file=client.stdin, flush=True)
            yield client
        finally:
            timer.cancel()
            client.kill()


def _expect(clients: Sequence[psutil.Popen], word: str) -> None:
    if any(client.stdout.readline().strip() != word for client in clients):
        raise NotReached(f"a client ended before it was {word}")

"""Calls with a distant `countdown`: the memory of the app's worker, and whether they survive failures.

The variable CALLS sets their number.
"""

import os
import subprocess
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from uuid import uuid4

import psutil
from celery import Celery

from app.broker import celery_app, connections
from bench import environment, scale
from bench.figures import PUNCTUAL, STOCK, Figure

CALLS = int(os.environ.get("CALLS", "100000"))
SCALED_CALLS = scale.count(CALLS)
DUE = min(SCALED_CALLS, 1_000)
"""Further calls that become due during the failures."""

DAY = 86_400
APP = {"app": "celery -A bench.reminders worker --concurrency=2 --without-mingle --without-gossip"}
WORKER = {"worker": "celery -A workers.main:celery_app worker --concurrency=2"}
BEAT = {"beat": "celery -A beat.main:celery_app beat"}


def stock() -> list[Figure]:
    """The worker fetches all calls with any prefetch, but with the default one only a few per second from RabbitMQ."""
    with _environment() as env, environment.running({"app": f"{APP['app']} --prefetch-multiplier=30000"}, env):
        return _defer(STOCK, env, lambda: _has_read_queue(env))


def punctual() -> list[Figure]:
    """Defer the calls. Then kill all workers, let calls become due, empty the app's queue, and count executions."""
    settings = {"DEFER_AFTER": "1", "PUNCTUAL_EXTERNAL_TARGETS": f"reminders.*@{environment.STOCK_QUEUE}"}
    with _environment(**settings) as env, environment.running(BEAT, env):
        # each kill ends its block, because a killed process would be restarted otherwise
        with environment.running(WORKER, env):
            with environment.running(APP, env):
                figures = _defer(PUNCTUAL, env, lambda: _count("tasks WHERE call_id IS NOT NULL") == SCALED_CALLS)
                _kill("bench.reminders")
            _send(env, DUE, 6)
            _kill("workers.main:celery_app")  # while it stores these calls
        with environment.running(WORKER, env):
            _wait(lambda: _runs("queued") == DUE, "the due calls were not sent")
            with connections.open_connection() as connection:
                connection.default_channel.queue_purge(environment.STOCK_QUEUE)
            with environment.running(APP, env):
                _wait(lambda: _runs("succeeded") == DUE, "the due calls did not run")
                time.sleep(scale.seconds(10))  # for duplicates
        executions = Counter(Path(env["REMINDED"]).read_text().split())
    once = sum(count == 1 for count in executions.values())
    return [*figures, Figure(name=f"of {DUE:,} due calls, ran once after kills and a purge", value=once, unit="calls")]


def _defer(system: str, env: dict[str, str], is_kept: Callable[[], bool]) -> list[Figure]:
    with Celery(broker=env["STOCK_BROKER_URL"], set_as_current=False) as app:
        _wait(lambda: bool(app.control.ping(limit=1)), "the app's worker did not start")
    started = time.monotonic()
    _send(env, SCALED_CALLS, DAY)
    _wait(is_kept, "the calls did not arrive")
    rate, memory = SCALED_CALLS / (time.monotonic() - started), _process("bench.reminders").memory_info().rss / 1e6
    return [
        Figure(name=f"{CALLS:,} deferred calls: sent and kept", value=rate, unit="calls/s", system=system),
        Figure(name=f"{CALLS:,} deferred calls: app's main process", value=memory, unit="MB", system=system),
    ]


@contextmanager
def _environment(**settings: str) -> Iterator[dict[str, str]]:
    with tempfile.NamedTemporaryFile() as file:
        yield os.environ | settings | {"REMINDED": file.name}


def _has_read_queue(env: dict[str, str]) -> bool:
    """Send an immediate call behind the others, and return whether such a call has run."""
    with connections.open_connection() as connection:
        call = celery_app.celery_app.amqp.as_task_v2(str(uuid4()), "reminders.remind", [0])
        connection.Producer().publish(call.body, routing_key=environment.STOCK_QUEUE, headers=call.headers)
    return bool(Path(env["REMINDED"]).read_text())


def _send(env: dict[str, str], count: int, seconds: int) -> None:
    subprocess.run([sys.executable, "-m", "bench.reminders", str(count), str(seconds)], env=env, check=True)


def _process(module: str) -> psutil.Process:
    """Return the main process of a worker that this benchmark has started."""
    children = [child for child in psutil.Process().children() if child.status() != psutil.STATUS_ZOMBIE]
    return next(child for child in children if module in child.cmdline())


def _kill(module: str) -> None:
    main = _process(module)
    for process in (main, *main.children(recursive=True)):
        with suppress(psutil.NoSuchProcess):
            process.kill()


def _runs(state: str) -> int:
    return _count(f"runs WHERE target = 'reminders.remind' AND state = '{state}'")


def _count(rows: str) -> int:
    with environment.connection() as database:
        return int(database.execute(f"SELECT count(*) FROM {rows}").fetchall()[0][0])


def _wait(ready: Callable[[], bool], missing: str) -> None:
    environment.wait(ready, within=180, missing=lambda: missing, every=0.5)

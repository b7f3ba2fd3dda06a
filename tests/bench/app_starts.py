"""The lateness of deferred calls in a connected app, by the clock of its task.

Each benchmark also exists for RELEASE, whose apps do not claim. Its processes run on the present schema.
"""

import os
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from bench import environment, lateness, scale
from bench.figures import PUNCTUAL, Figure
from drill import previous_release

RELEASE = "45c3071"

STEADY_CALLS, STEADY_INTERVAL = 200, 0.1
BURST_CALLS = 2_000

LEAD_TIME = 30
"""Seconds in which the processes start, and the calls are deferred."""

PROCESSES = {
    "beat": "beat.main:celery_app beat",
    "worker": "workers.main:celery_app worker --concurrency=2",
    "app": "bench.reminders worker --concurrency=4 --without-mingle --without-gossip",
}


def steady(release: str | None = None) -> list[Figure]:
    return _measure("connected app, single calls", STEADY_CALLS, STEADY_INTERVAL, release)


def burst(release: str | None = None) -> list[Figure]:
    return _measure(f"connected app, {BURST_CALLS:,} calls at once", BURST_CALLS, 0, release)


def steady_released() -> list[Figure]:
    return steady(RELEASE)


def burst_released() -> list[Figure]:
    return burst(RELEASE)


def _measure(name: str, count: int, interval: float, release: str | None) -> list[Figure]:
    count = scale.count(count)
    with _running(release) as env:
        first = time.time() + LEAD_TIME
        command = [sys.executable, "-m", "bench.timed_calls", str(first), str(count), str(interval)]
        subprocess.run(command, env=env, check=True)
        delays = Path(env["REMINDED"])
        environment.wait(
            lambda: len(delays.read_text().split()) >= count,
            within=LEAD_TIME + count * interval + 120,
            missing=lambda: "the calls did not run",
            every=0.5,
        )
        return lateness.spread(name, [float(line) for line in delays.read_text().split()], release or PUNCTUAL)


@contextmanager
def _running(release: str | None) -> Iterator[dict[str, str]]:
    with tempfile.TemporaryDirectory() as folder:
        code = previous_release.extract(Path(folder, "code"), release) if release else environment.ROOT
        delays = Path(folder, "delays")
        delays.touch()
        env = os.environ | {
            "DEFER_AFTER": "1",
            "PUNCTUAL_EXTERNAL_TARGETS": f"reminders.*@{environment.STOCK_QUEUE}",
            "PYTHONPATH": f"{code}:{environment.ROOT / 'tests'}",
            "PYTHONSAFEPATH": "1",  # otherwise the present code would come first, as the current folder
            "REMINDED": str(delays),
        }
        lines = {name: f"celery --workdir {code} -A {line}" for name, line in PROCESSES.items()}
        with environment.running(lines, env):
            yield env

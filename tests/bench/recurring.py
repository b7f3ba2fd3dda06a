"""Daily tasks with the same cron expression and an empty function: Punctual, Celery with RedBeat, and APScheduler."""

import os
import subprocess
import sys

from bench import bursts, environment, scale, stock_celery, stock_comparison
from bench.figures import APSCHEDULER, Figure

COUNT = 10_000
NAME = f"{COUNT:,} daily tasks"

REQUIREMENTS = ("apscheduler==3.11.0", "tzlocal==5.3.1")
LIBRARIES = environment.ROOT / ".data/bench-peers"

STORED_PER_SECOND = 200
"""APScheduler stores at least so many jobs per second, each in its own transaction."""


def punctual() -> list[Figure]:
    return bursts.measure(COUNT, NAME, is_daily=True)


def stock() -> list[Figure]:
    return stock_comparison.measure(COUNT, NAME, stock_celery.echo, is_daily=True)


def apscheduler() -> list[Figure]:
    install = [sys.executable, "-m", "pip", "install", "--quiet", "--no-deps", "--target", LIBRARIES, *REQUIREMENTS]
    if not (LIBRARIES / "apscheduler").exists() and subprocess.call(install, stdout=sys.stderr):
        raise environment.NotReached("pip could not install APScheduler")
    count = scale.count(COUNT)
    slot = bursts.minute_ahead(count, STORED_PER_SECOND)
    command = [sys.executable, "-m", "bench.apscheduler_peer", str(slot.timestamp()), str(count)]
    env = os.environ | {"PYTHONPATH": os.pathsep.join([str(LIBRARIES), os.environ["PYTHONPATH"]])}
    delay = float(subprocess.check_output(command, env=env, timeout=600))
    return [Figure(name=f"{NAME}: last started", value=delay, unit="s", system=APSCHEDULER)]

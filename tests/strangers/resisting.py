"""Jobs that do not simply end when they are stopped, for the same executors as in `behaviours.py`."""

import asyncio
import os
import signal
import subprocess
import sys
import threading
import time
from contextlib import suppress
from importlib.util import find_spec
from pathlib import Path

import punctual

STOPS = (signal.SIGTERM, signal.SIGALRM, signal.SIGUSR1, signal.SIGUSR2)


def react(way):
    if way == "raise another error":
        raise punctual.ReceiverBusy("busy", after=0)
    if way == "exit cleanly":
        sys.exit(0)
    return "partly"


def resist(way, file):
    stops = []
    handlers = {}
    caught = BaseException if way == "catch everything" else Exception
    if way == "handle the signal":  # as Scrapy does
        handlers = {number: signal.signal(number, lambda *_: stops.append(1)) for number in STOPS}
    if way == "leave a thread":
        threading.Thread(target=time.sleep, args=[300]).start()
    if way == "leave a process":
        subprocess.Popen(["sleep", "300"])
    try:
        Path(file).touch()
        while not (stops or way.startswith(("leave", "finish"))):
            time.sleep(0.05)
    except caught:
        while way == "go on":
            with suppress(Exception):
                time.sleep(0.05)
        if way == "none":
            raise
        return react(way)
    for number, handler in handlers.items():
        signal.signal(number, handler)
    return "partly"


async def resist_async(way, file):
    try:
        Path(file).touch()  # noqa: ASYNC240
        if way != "finish first":
            await asyncio.Event().wait()
    except asyncio.CancelledError:
        while way == "go on":
            with suppress(asyncio.CancelledError):
                await asyncio.Event().wait()
        if way == "none":
            raise
        return react(way)


def register(task, executor, function, **options):
    task(name=f"{executor}.resist", **options)(function)
    task(name=f"{executor}.budget", soft_time_limit=600, **options)(function)


if find_spec("celery"):
    from celery import Celery, shared_task

    import punctual.celery

    if "DATABASE_URL" in os.environ:
        register(shared_task, "pool", resist)
        register(shared_task, "thread", resist, threaded=True)
        register(shared_task, "loop", resist_async)
    elif "APP_BROKER_URL" in os.environ:
        app = Celery("other", broker=os.environ["APP_BROKER_URL"])
        # the same limit for the whole app, which shows nothing about a single function
        app.conf.update(task_default_queue="other", task_soft_time_limit=600)
        register(app.task, "other", resist)
        punctual.celery.connect(app)

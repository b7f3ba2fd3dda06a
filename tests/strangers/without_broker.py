"""Targets of each executor, and extensions of Celery that use the broker."""

import os
import signal
import sys
import threading
import time
from pathlib import Path

from celery import bootsteps, current_app, shared_task, signals
from kombu.transport.redis import Channel


@shared_task(name="without_broker.on_loop")
async def on_loop():
    pass


@shared_task(name="without_broker.in_thread", threaded=True)
def in_thread():
    pass


@shared_task(name="without_broker.touch")
def touch(path, seconds=0):
    Path(path).touch()
    time.sleep(seconds)


@signals.worker_ready.connect
def greet(sender, **_):
    if path := os.environ.get("GREETING"):
        sender.add_task_queue("greetings")
        touch.apply_async([path], queue="greetings", ignore_result=True)


class Pause(bootsteps.StartStopStep):
    """Holds the worker between its login and its consuming, while the file exists."""

    requires = ("celery.worker.consumer:Connection",)

    def start(self, _consumer):
        signal.signal(signal.SIGWINCH, signal.SIG_IGN)  # works only on the main thread
        path = Path(os.environ["PAUSE"])
        if path.exists():
            path.write_text("connected")
        while path.exists():
            time.sleep(0.05)


class ImportLog:
    def find_spec(self, name, *_):
        if threading.current_thread().name == "broker":
            with Path(os.environ["IMPORTS"]).open("a") as file:
                file.write(f"{name}\n")


def restore_slowly(*args, restore=Channel._do_restore_message):
    if threading.current_thread().name == "broker":
        time.sleep(0.2)
    restore(*args)


if "SLOW_RETURN" in os.environ:
    Channel._do_restore_message = restore_slowly

if "IMPORTS" in os.environ:
    sys.meta_path.insert(0, ImportLog())

if "PAUSE" in os.environ:
    current_app.steps["consumer"].add(Pause)

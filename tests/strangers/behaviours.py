"""The same functions for each executor: Punctual's pool, event loops and threads, a connected app, and a Python
without Celery."""

import asyncio
import logging
import multiprocessing
import os
import random
import signal
import subprocess
import sys
import threading
import time
from concurrent.futures import ProcessPoolExecutor
from contextlib import suppress
from datetime import UTC, date, datetime
from decimal import Decimal
from functools import partial
from importlib.util import find_spec
from pathlib import Path
from uuid import UUID

import punctual

if find_spec("celery"):
    from celery import Celery, Task, current_task, shared_task

    import punctual.celery
else:
    Task = object

JOB = Path(__file__).with_name("job.sh")


PIPELINE = '(trap "" TERM; setsid sh "$0" "$1" &); sh "$0" "$1" | cat'
"""Two jobs. The first one loses its parent, leaves its session and ignores SIGTERM."""

log = logging.getLogger(__name__)


class Busier(punctual.ReceiverBusy):
    pass


class Wrapped(Task):
    def __call__(self, *args, **kwargs):
        return self.run(*args, **kwargs, is_wrapped=True)


def run_pipeline(file):
    subprocess.run(["sh", "-c", PIPELINE, JOB, file], check=True)


def run_job(file):
    subprocess.run(["sh", JOB, file], check=True)


def use_processes(method):
    with ProcessPoolExecutor(2, multiprocessing.get_context(method)) as processes:
        return list(processes.map(abs, [-1, -2]))


def wait_for_process(file):
    with ProcessPoolExecutor(1) as processes:
        processes.submit(run_job, file).result()


def keep_log_closed(_):
    """Wait for the timeout where `logging` has taken a lock, but has not reached the `try` that releases it."""
    logging.getLogger().handlers[0].acquire()
    while True:
        time.sleep(0.01)


class Slow:
    def __str__(self):
        for _ in range(2000):
            time.sleep(0.01)
        return "slow"


def log_until(file):
    Path(file).write_text("start 0")
    while not Path(f"{file}.end").exists():
        log.warning("waiting")
        time.sleep(0.2)


def block(file):
    """Ignore every request to end."""
    Path(file).write_text(f"start {os.getpid()}")
    while True:
        with suppress(Exception):
            threading.Event().wait()


def work_busily(marker):
    """Log, print and start programs, in a random order and almost without a pause."""
    while True:
        for row in range(random.randrange(20)):
            log.info("row %d", row)
            print("row", row)
        subprocess.run(f"sleep 300 | grep {marker} & sleep {random.random() / 5:.3f}", shell=True, check=False)


def ignore_errors(_):
    with suppress(Exception):
        while True:
            time.sleep(0.01)
    return "partly"


def run_unchecked(file):
    return os.system(f"sh {JOB} {file}")


def check_late(file):
    status = run_unchecked(file)
    time.sleep(2.5)
    assert status == 0


def exit_at_signal(file):
    previous = signal.signal(signal.SIGTERM, lambda *_: sys.exit(0))
    try:
        if file is None:
            signal.raise_signal(signal.SIGTERM)
        log_until(file)
    finally:
        signal.signal(signal.SIGTERM, previous)


class Query:
    def __await__(self):
        yield


def return_unrun(kind):
    if kind == "list of coroutines":
        coroutine = asyncio.sleep(0)
        coroutine.close()
        return [coroutine]
    if kind == "nested tasks":
        loop = asyncio.new_event_loop()
        loop.close()
        return {"sent": [asyncio.Future(loop=loop)]}
    if kind == "map":
        return map(print, [1])
    return Query() if kind == "awaitable" else (row for row in ())


def log_after_program(file):
    with subprocess.Popen(["true"]) as program:
        pass
    time.sleep(1.5)
    log_until(file)
    return program.returncode


def raise_group(members):
    kinds = {
        "permanent": punctual.PermanentFailure,
        "later": partial(punctual.RetryLater, after=1),
        "plain": ValueError,
    }
    kinds["busy"] = partial(punctual.ReceiverBusy, after=0)
    raise ExceptionGroup("outer", [ExceptionGroup("inner", [kinds[member](member) for member in members])])


def skip(message):
    raise punctual.Skip(message)


def return_once(value):
    if last := punctual.current_run().last_success:
        skip(f"{last.id} returned {last.result}")
    return value


LONGER = {
    "skip": skip,
    "once": return_once,
    "return unrun": return_unrun,
    "group": raise_group,
    "log after a program": log_after_program,
    "unchecked": run_unchecked,
    "check_late": check_late,
    "exit at signal": exit_at_signal,
    "ignore errors": ignore_errors,
    "pipeline": run_pipeline,
    "processes": use_processes,
    "job in a process": wait_for_process,
    "keep the log closed": keep_log_closed,
    "log": log_until,
    "log slowly": lambda _: log.info("%s", Slow()),
    "block": block,
    "work": work_busily,
}


def behave(behaviour, value=None, *, is_wrapped=False):
    attempt = punctual.current_run().attempt
    if behaviour == "busy" and attempt == 1:
        raise Busier("later", after=0.1)
    if behaviour == "crash" and attempt <= value:
        os.kill(os.getpid(), signal.SIGKILL)
    if behaviour == "retry without raising" and attempt == 1:
        current_task.retry(countdown=0, throw=False)
    if behaviour == "exit":
        sys.exit(value)
    if behaviour == "print":
        print(value)
    if behaviour == "job":
        subprocess.run(["sh", JOB, value], check=True)
    if behaviour in LONGER:
        return LONGER[behaviour](value)
    if behaviour == "header":
        return [current_task.request.headers[value], current_task.request.get(value)]
    if behaviour == "types":
        return {"values": [date(2026, 1, 2), datetime(2026, 1, 2, 3, tzinfo=UTC), Decimal("1.50"), UUID(int=1)]}
    return {"wrapped": is_wrapped, "long": "x" * 40_000}.get(behaviour)


async def behave_async(behaviour, value=None, *, is_wrapped=False):
    if behaviour == "ignore errors":
        with suppress(asyncio.CancelledError):
            await asyncio.Event().wait()
        return "partly"
    if behaviour == "work":
        while True:
            log.info("row")
            print("row")
            await (await asyncio.create_subprocess_shell(f"sleep 300 | grep {value} & sleep 0.1")).wait()
            await asyncio.sleep(random.random() / 10)
    if behaviour in LONGER:
        return await asyncio.to_thread(LONGER[behaviour], value)
    if behaviour != "job":
        return behave(behaviour, value, is_wrapped=is_wrapped)
    program = await asyncio.create_subprocess_exec("sh", JOB, value)
    return await program.wait()


if "DATABASE_URL" in os.environ:
    pool = shared_task(name="pool.behave", base=Wrapped)(behave)
    thread = shared_task(name="thread.behave", base=Wrapped, threaded=True)(behave)
    loop = shared_task(name="loop.behave", base=Wrapped)(behave_async)
elif "APP_BROKER_URL" in os.environ:
    app = Celery("other", broker=os.environ["APP_BROKER_URL"])
    app.conf.update(task_default_queue="other", worker_lost_wait=0.5)
    app.task(name="other.behave", base=Wrapped)(behave)
    punctual.celery.connect(app)

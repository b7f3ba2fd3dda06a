"""Targets that send ordinary Celery calls."""

import threading
import time
from pathlib import Path

from celery import Task, chord, current_app, group, shared_task


@shared_task(name="callers.part")
def part(error=None):
    if error:
        raise RuntimeError(error)


@shared_task(name="callers.report")
def report(): ...


@shared_task(name="callers.hang", base=Task, time_limit=0.2)
def hang():
    time.sleep(60)


@shared_task(name="callers.forward")
def forward():
    part.delay("second hand")


@shared_task(name="callers.recover", bind=True)
def recover(self):
    if not self.request.retries:
        raise self.retry(exc=RuntimeError("only once"), countdown=0)
    part.delay("after the retry")


def send(error):
    print("no line break", end="")
    part.delay(error)


@shared_task(name="callers.in_pool")
def in_pool(error):
    send(error)


@shared_task(name="callers.in_thread", threaded=True)
def in_thread(error):
    send(error)


@shared_task(name="callers.on_loop")
async def on_loop(error):
    send(error)


@shared_task(name="callers.in_own_thread")
def in_own_thread(error):
    thread = threading.Thread(target=send, args=(error,))
    thread.start()
    thread.join()


@shared_task(name="callers.canvas")
def canvas(size):
    (part.si() | forward.si() | report.si()).delay()
    group(part.si("broken") for _ in range(size)).delay()
    hang.delay()
    recover.delay()
    current_app.send_task("callers.missing")


@shared_task(name="callers.join")
def join():
    chord([part.si(), part.si()])(report.si())


class PrinterOffline(ConnectionError):
    """Pickle cannot restore it, so Celery passes on an instance of its base class."""

    def __init__(self, *, host):
        super().__init__(host)


class ExpectsOffline(Task):
    throws = ConnectionError


@shared_task(name="callers.subclass", throws=(OSError,))
def subclass():
    raise ConnectionError


@shared_task(name="callers.listed", throws=[KeyError, ConnectionError])
def listed(is_expected=True):
    raise ConnectionError if is_expected else RuntimeError("not in the list")


@shared_task(name="callers.inherited", base=ExpectsOffline)
def inherited():
    raise ConnectionError


@shared_task(name="callers.unpicklable", throws=(PrinterOffline,))
def unpicklable():
    raise PrinterOffline(host="printer")


@shared_task(name="callers.awaited", throws=(ConnectionError,))
async def awaited():
    raise ConnectionError


@shared_task(name="callers.threaded", throws=(ConnectionError,), threaded=True)
def threaded():
    raise ConnectionError


@shared_task(
    name="callers.retried", throws=(ConnectionError,), autoretry_for=(OSError,), max_retries=1, default_retry_delay=0
)
def retried():
    raise ConnectionError


@shared_task(name="callers.note_failure")
def note_failure(request, error, _traceback, path):
    with Path(path).open("a") as file:
        file.write(f"{request.task} {type(error).__name__}\n")


@shared_task(name="callers.expect_failures")
def expect_failures(path):
    for task in (subclass, listed, inherited, unpicklable, awaited, threaded, retried):
        task.apply_async(link_error=note_failure.s(path))
    listed.apply_async([False], countdown=2, link_error=note_failure.s(path))

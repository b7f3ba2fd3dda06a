"""A connected app that writes down each execution, so that tests count them where they happen."""

import os
import signal
import sys
import time
from pathlib import Path

from celery import Celery, Task

import punctual.celery

app = Celery("ledger", broker=os.environ["BROKER_URL"])
app.conf.update(task_default_queue="ledger", worker_lost_wait=0.5)
punctual.celery.connect(app, defer_after=1)


def write(path, text):
    with Path(path).open("a") as file:
        file.write(f"{text}\n")


@app.task(name="ledger.note")
def note(path, text):
    write(path, text)


@app.task(name="ledger.hold")
def hold(path, text):
    """Occupy a process until the ledger has the line `go`."""
    write(path, text)
    while "go" not in Path(path).read_text().split():
        time.sleep(0.1)


@app.task(name="ledger.retry", bind=True)
def retry(self, path, text, copies=1, queue=None):
    """Retry twice. The message of each retry is sent `copies` times."""
    write(path, f"{text}.{self.request.retries}")
    if self.request.retries < 2:
        retries = [self.retry(countdown=0, throw=False, queue=queue or "ledger") for _ in range(copies)]
        raise retries[0]


@app.task(name="ledger.chain", bind=True)
def chain(self, path):
    raise self.replace(note.si(path, "first") | retry.si(path, "second") | note.si(path, "third"))


@app.task(name="ledger.crash", acks_late=True, reject_on_worker_lost=True)
def crash(path):
    write(path, "crash")
    if punctual.current_run().attempt == 1:
        os.kill(os.getpid(), signal.SIGKILL)


class SentByApp(Task):
    """Writes down each call of `apply_async`, and adds a tenant. The text says what else happens."""

    def apply_async(self, args, kwargs, **options):
        path, text = args
        write(path, f"{text}.sent")
        if text == "broken":
            raise ConnectionError("the locks are unavailable")
        options["headers"] = options.get("headers", {}) | {"tenant": "acme"}
        if text == "later":
            options["countdown"] = 5
        if text == "lost":
            options["producer"] = app.amqp.Producer(app.connection_for_write())
            options["producer"].publish = lambda *_, **__: None
        return super().apply_async(args, kwargs, **options)


@app.task(name="ledger.tenant", base=SentByApp, bind=True)
def tenant(self, path, text):
    write(path, f"{text}.{self.request.get('tenant')}")


if __name__ == "__main__":
    for name in sys.argv[2:]:
        note.apply_async([sys.argv[1], name], countdown=2)

"""A Celery app that sends reminders. With DEFER_AFTER it is connected to Punctual, otherwise it is stock Celery."""

import os
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from celery import Celery

app = Celery("reminders", broker=os.environ["STOCK_BROKER_URL"])
app.conf.update(task_default_queue="stock", broker_pool_limit=32)

if "DEFER_AFTER" in os.environ:
    import punctual.celery

    punctual.celery.connect(app, defer_after=float(os.environ["DEFER_AFTER"]))


@app.task(name="reminders.remind")  # type: ignore[untyped-decorator]
def remind(number: int) -> None:
    with Path(os.environ["REMINDED"]).open("a") as file:
        file.write(f"{number}\n")


@app.task(name="reminders.note_lateness")  # type: ignore[untyped-decorator]
def note_lateness(due: float) -> None:
    with Path(os.environ["REMINDED"]).open("a") as file:
        file.write(f"{time.time() - due}\n")


if __name__ == "__main__":
    count, seconds = map(int, sys.argv[1:])
    with ThreadPoolExecutor(app.conf.broker_pool_limit) as threads:  # as a web server would
        list(threads.map(lambda number: remind.apply_async([number], countdown=seconds).id, range(count)))

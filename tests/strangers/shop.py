"""An app whose worker is connected to Punctual. Its tasks end in every way that Celery knows."""

import logging
import os
import signal
import sys
import time
from pathlib import Path

from celery import Celery, signals
from celery.exceptions import Ignore, Reject, SoftTimeLimitExceeded
from celery.utils.log import get_task_logger

import punctual.celery


@signals.task_prerun.connect  # before `connect`, so that it precedes the report of the start
def delay_start(task, **_):
    if task.name == "shop.start_slowly":
        time.sleep(600)


app = Celery("shop", broker=os.environ["BROKER_URL"])
app.conf.task_default_queue = "shop"
punctual.celery.connect(app)


@app.task(name="shop.sell")
def sell(item, price: int = 1):
    """Sell an item."""
    run = punctual.current_run()
    return {"item": item, "price": price, "run": run.id, "slot": run.scheduled_for.isoformat()}


@app.task(name="shop.fail")
def fail(text):
    raise ValueError(text)


@app.task(name="shop.give_up")
def give_up():
    raise punctual.PermanentFailure("no such customer")


@app.task(name="shop.retry", bind=True)
def retry(self):
    if self.request.retries < self.request.get("punctual")["attempt"]:  # once: Punctual's attempts count as retries
        print("not yet")
        raise self.retry(countdown=0.5)
    return "at last"


@app.task(name="shop.replace", bind=True)
def replace(self):
    raise self.replace(sell.s("another"))


@app.task(name="shop.ignore")
def ignore():
    raise Ignore


@app.task(name="shop.reject")
def reject():
    raise Reject("no tea", requeue=False)


@app.task(name="shop.leave")
def leave():
    sys.exit(3)


@app.task(name="shop.die")
def die():
    os.kill(os.getpid(), signal.SIGKILL)


@app.task(name="shop.sleep")
def sleep(seconds):
    time.sleep(seconds)
    return seconds


@app.task(name="shop.start_slowly")
def start_slowly():
    """Stay between the claim and the start, see `delay_start`."""


@app.task(name="shop.clean_up")
def clean_up():
    """Sleep until interrupted, then take longer than a heartbeat to clean up."""
    try:
        print("sleeping")
        time.sleep(60)
    finally:
        time.sleep(5)
        print("clean")


@app.task(name="shop.stubborn")
def stubborn(seconds):
    """Ignore the soft time limit."""
    end = time.monotonic() + seconds
    while time.monotonic() < end:
        try:
            time.sleep(0.1)
        except SoftTimeLimitExceeded:
            continue


@app.task(name="shop.count")
def count(limit):
    """Print, log and report progress."""
    for number in range(limit):
        print("customer", number)
        print(f"::progress {(number + 1) / limit:.2f} customer {number}")
    logging.getLogger("shop").warning("no customer left")
    get_task_logger("shop").warning("the shop closes")


@app.task(name="shop.note")
def note(path, seconds):
    """Append the run's id to a file, so that a test can count executions."""
    time.sleep(seconds)
    with Path(path).open("a") as file:
        file.write(f"{punctual.current_run().id}\n")


@app.task(name="shop.double")
def double():
    return punctual.current_run().caused_by.result["args"][0] * 2


@app.task(name="shop.measure")
def measure():
    return len(punctual.current_run().caused_by.result)


@app.task(name="shop.quadruple")
def quadruple():
    return punctual.current_run().caused_by.result["args"][0] * 4


@app.task(name="shop.forward")
def forward():
    return punctual.current_run().caused_by.result


@app.task(name="shop.decline", bind=True)
def decline(self):
    self.update_state(state="FAILURE", meta={"exc_type": "Declined", "exc_message": "no tea"})
    raise Ignore


@app.task(name="shop.wait_for")
def wait_for(path):
    print("waiting")
    while not Path(path).exists():
        time.sleep(0.1)

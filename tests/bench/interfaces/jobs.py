"""The targets of the server's workers."""

import time

from celery import shared_task

import punctual


@shared_task(name="poll")
def poll():
    if punctual.current_run().last_success:
        raise punctual.Skip("no new files")
    return {"seen": ["orders.csv"]}


@shared_task(name="work")
def work(customer=None, day=None):
    return {"customer": customer, "day": day, "rows": 120}


@shared_task(name="fail")
def fail(number=0):
    raise RuntimeError(f"cannot reach the database of customer {number}")


@shared_task(name="talk")
def talk(lines=3000, pause=0):
    for number in range(lines):
        print(f"INFO row {number} of the export was written to /srv/exports/part-{number}.csv")
        time.sleep(pause)

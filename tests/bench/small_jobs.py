"""Nearly empty functions, so that the overhead of a run shows."""

import logging

from celery import shared_task


@shared_task(name="bench.empty")
def empty():
    pass


@shared_task(name="bench.logging")
def log():
    print("printed")
    logging.getLogger("shop").info("logged")


@shared_task(name="bench.returning")
def result():
    return {"orders": 12, "file": "/srv/exports/orders.csv"}


@shared_task(name="bench.failing")
def fail():
    raise ValueError("failed")

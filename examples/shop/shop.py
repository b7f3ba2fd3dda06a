"""A small web shop with Flask and Celery. Punctual runs its Celery tasks on schedule."""

import os
from datetime import timedelta

from celery import Celery
from flask import Flask

import punctual.celery

celery = Celery("shop", broker=os.environ["PUNCTUAL_BROKER_URL"])
celery.conf.task_default_queue = "shop"
punctual.celery.connect(celery)

web = Flask(__name__)


@web.get("/")
def index():
    """Show the schedules of this shop."""
    with punctual.Client() as client:
        tasks = client.tasks(label="owner:shop")
        return {task["name"]: task["next_run_at"] for task in tasks}


@punctual.schedule(timedelta(seconds=10), labels={"team": "sales"})
@celery.task(name="shop.count_orders")
def count_orders():
    """Count the orders since the last run."""
    run = punctual.current_run()
    print(f"counting orders until {run.planned_for:%H:%M:%S}")
    return {"orders": 3}


@punctual.schedule("0 7 * * MON-FRI", timezone="Europe/Madrid", retry={"max_attempts": 3})
@celery.task(name="shop.send_invoices")
def send_invoices():
    """Send the invoices of the day. This task is broken."""
    raise ConnectionError("the mail server is not configured")

"""A user's Celery app, connected with the client package of the release in whose folder it is started."""

import os
from typing import Any

from celery import Celery

import punctual.celery
from drill import jobs, targets

app = Celery("shop", broker=os.environ["BROKER_URL"])
app.conf.task_default_queue = jobs.APP_QUEUE
app.conf.worker_prefetch_multiplier = 8
app.conf.worker_enable_remote_control = False  # RabbitMQ 4.3 refuses its queues
punctual.celery.connect(app)
print(f"connected by {punctual.celery.__file__}")


@app.task(name="shop.call")
def call(url: str, body: dict[str, Any]) -> int:
    """Report the id of the run, because a deferred call has another one."""
    return targets.report_start(punctual.current_run().id, url, body)


@app.task(name="shop.retry", bind=True)
def retry(self: Any, url: str, body: dict[str, Any]) -> None:
    call.run(url, body)
    if not self.request.retries:
        raise self.retry(countdown=jobs.RETRY_SECONDS)

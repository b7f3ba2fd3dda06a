"""The part of the connected app that sends calls with an `eta`, which Punctual keeps as one-time tasks."""

import math
from collections.abc import Mapping
from datetime import datetime
from typing import Any

from celery import Celery
from kombu.exceptions import OperationalError

from drill import jobs
from drill.history import Answer
from punctual.celery.deferring.deferral import Deferral


class AppClient:
    """Defers every call, even if a slow machine sends it after its time."""

    def __init__(self, broker_url: str) -> None:
        self.app = Celery("shop", set_as_current=False)
        self.app.conf.update(broker_write_url=broker_url, broker_transport_options={"max_retries": 1})
        # not `connect`, whose receivers of Celery's signals would stay in the process of the tests
        self.deferral = Deferral(self.app, -math.inf)
        self.deferral.install()
        self.pool = self.app.connection_for_write().Pool()  # Celery's pool is shared with later clients

    def defer(self, name: str, call: Mapping[str, Any], at: datetime) -> Answer:
        """Send a call with `name` as its id."""
        options = {"kwargs": call["kwargs"], "task_id": name, "eta": at, "queue": jobs.APP_QUEUE}
        with self.pool.acquire() as connection:
            try:
                self.app.send_task(call["target"], connection=connection, **options)
            except (OperationalError, *connection.connection_errors):
                return Answer.UNKNOWN
        return Answer.ACKNOWLEDGED

    def close(self) -> None:
        for connections in self.deferral.outbox.idle.values():
            for connection in connections:
                connection.collect()
        self.pool.force_close_all()

"""Lets a connected worker try its broker every 2 s. Celery would wait 2, 4, 6 … 30 s, and no setting changes that."""

from collections.abc import Callable
from functools import partial
from typing import Any

from celery import bootsteps
from celery.worker.consumer import Consumer
from kombu import Connection

INTERVAL = 2.0
"""Seconds between two attempts. It is also Celery's first pause, and the growth of each further one."""

MAX_CELERY_PAUSE = 30.0

ErrorHandler = Callable[[Exception, float], None]


class Step(bootsteps.Step):  # type: ignore[misc]
    """Shortens the pauses of a consumer before its first connection, unless the app has chosen its own."""

    name = "punctual.Reconnection"

    def create(self, consumer: Any) -> None:
        if type(consumer).ensure_connected is Consumer.ensure_connected:
            consumer.ensure_connected = partial(_ensure_connected, consumer.ensure_connected)


def _ensure_connected(original: Callable[[Connection], Connection], connection: Connection) -> Connection:
    ensure = connection.ensure_connection

    def ensure_steadily(errback: ErrorHandler, max_retries: int | None, **options: Any) -> Connection:
        return ensure(_Retries(errback, max_retries).count, **{"interval_step": 0} | options)

    connection.ensure_connection = ensure_steadily
    try:
        return original(connection)
    finally:
        del connection.ensure_connection


class _Retries:
    """Counts and logs only the attempts that Celery would have made.

    Otherwise `broker_connection_max_retries` would end the worker after 200 s instead of 46 minutes.
    """

    def __init__(self, log_error: ErrorHandler, maximum: int | None) -> None:
        self.log_error = log_error
        self.maximum = maximum
        self.counted = 0
        self.celery_pause = 0.0
        self.rest_of_pause = 0.0

    def count(self, error: Exception, interval: float) -> None:
        """Handle a failed attempt. `interval` is 0 if another address of the broker is tried next."""
        if self.rest_of_pause > 0:
            self.rest_of_pause -= interval
            return
        if self.maximum is not None and self.counted >= self.maximum:
            raise error
        self.counted += 1
        self.log_error(error, interval)
        if interval:
            self.celery_pause = min(self.celery_pause + INTERVAL, MAX_CELERY_PAUSE)
            self.rest_of_pause = self.celery_pause - interval

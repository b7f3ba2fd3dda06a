"""Reads the last success of a task for its current run, but only if that run asks for it."""

import asyncio
import dataclasses
from datetime import timedelta
from functools import partial
from uuid import UUID

from app import db
from app.arguments.last_values import LastValues, RunWithValues
from app.runs import last_successes
from punctual import CurrentRun, LastSuccess
from punctual.celery.execution import coroutines
from punctual.execution import excerpts
from workers.attempt import local_times

MAX_OUTAGE = timedelta(seconds=30)
"""How long a run waits for PostgreSQL. It covers a restart or a failover."""


def read(run: CurrentRun) -> LastSuccess | None:
    return _read_values(run).success


async def add_values(run: CurrentRun) -> RunWithValues:
    """Add the values of the placeholders, without blocking the event loop. May raise Unavailable."""
    fields = {field.name: getattr(run, field.name) for field in dataclasses.fields(run)}
    return RunWithValues(**fields, last=await asyncio.to_thread(_read_values, run))


def _read_values(run: CurrentRun) -> LastValues:
    # a wait on an event loop would stop its other runs
    time_limit = timedelta(0) if coroutines.is_on_loop() else MAX_OUTAGE
    row = db.retry_while_unavailable(partial(last_successes.read, UUID(run.task_id)), time_limit)
    zone = str(run.planned_for.tzinfo)
    start = local_times.of(row.start, zone)
    if row.run_id is None:
        return LastValues(None, start)
    success = LastSuccess(
        id=str(row.run_id),
        planned_for=local_times.of(row.planned_for, zone),
        started_at=local_times.of(row.started_at, zone),
        result=excerpts.mark(row.result, run.task_name),
    )
    return LastValues(success, start)

"""Reads the last success of a task for its current run, but only if that run asks for it."""

import asyncio
from uuid import UUID

from app.arguments.last_values import LastValues
from app.runs import last_successes
from punctual import CurrentRun, LastSuccess
from punctual.execution import excerpts
from workers.attempt import local_times


def read(run: CurrentRun) -> LastSuccess | None:
    return _read_values(run).success


async def read_values(run: CurrentRun) -> LastValues:
    """Return the values of the placeholders, without blocking the event loop. May raise Unavailable."""
    return await asyncio.to_thread(_read_values, run)


def _read_values(run: CurrentRun) -> LastValues:
    row, zone = last_successes.read(UUID(run.task_id)), str(run.planned_for.tzinfo)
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

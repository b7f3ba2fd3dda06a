"""`upstream.wait` succeeds once other tasks have succeeded. All waits of a process share one poll."""

import asyncio
import contextlib
import logging
import time
from collections.abc import Iterator
from contextvars import Context
from typing import Any
from uuid import UUID

import punctual
from app import settings
from app.broker.celery_app import celery_app
from app.json_values import format_time
from app.messages import UPSTREAM_WAIT
from app.pipelines import awaited, polling, results
from app.pipelines.polling import Wait
from workers.attempt import outcomes, output, run_context

POLL_INTERVAL = 3.0

ARRIVAL_INTERVAL = 0.5
"""Seconds for which new waits gather before their first check."""

MARGIN = 0.5
"""Seconds by which a wait ends before its timeout, because a pool's error would not name the missing tasks."""

log = logging.getLogger(__name__)


class UpstreamMissing(punctual.PermanentFailure):
    """An awaited task has not succeeded in time, or does not exist."""


class Poller:
    """The waits of one event loop."""

    def __init__(self) -> None:
        self.changes: dict[Wait, asyncio.Event] = {}
        self.new: set[Wait] = set()
        # with an empty context, because it belongs to none of the runs
        self.task = asyncio.Task(self._run(), loop=asyncio.get_running_loop(), context=Context())

    async def _run(self) -> None:
        loop = asyncio.get_running_loop()
        next_poll = loop.time()
        while True:
            waits, self.new = list(self.new), set()
            if loop.time() >= next_poll:
                waits, next_poll = list(self.changes), loop.time() + POLL_INTERVAL
            try:
                await self._poll(waits)
            except Exception:
                log.exception("cannot check %d waits for other tasks, retrying", len(waits))
            await asyncio.sleep(ARRIVAL_INTERVAL)

    async def _poll(self, waits: list[Wait]) -> None:
        before = [(wait.missing, wait.problem, wait.earlier_seconds) for wait in waits]
        polled = await asyncio.to_thread(polling.poll, waits) if waits else []
        for wait, old, new in zip(waits, before, polled, strict=True):
            vars(wait).update(vars(new))
            if wait in self.changes and old != (wait.missing, wait.problem, wait.earlier_seconds):
                self.changes[wait].set()


_pollers: dict[asyncio.AbstractEventLoop, Poller] = {}


@contextlib.contextmanager
def _polled(wait: Wait) -> Iterator[asyncio.Event]:
    """Keep a wait up to date. Yield an event that is set after each change."""
    loop = asyncio.get_running_loop()
    if loop not in _pollers:
        _pollers[loop] = Poller()
    poller = _pollers[loop]
    poller.new.add(wait)
    try:
        yield poller.changes.setdefault(wait, asyncio.Event())
    finally:
        del poller.changes[wait]
        if not poller.changes:
            _pollers.pop(loop).task.cancel()


async def wait(*, tasks: list[str], ahead: float | str | None = None) -> dict[str, Any]:
    """Wait until each task is up to date for this period, and return the runs that show it. Fail at the timeout."""
    run = run_context.current()
    if run is None:
        raise punctual.PermanentFailure(f"{UPSTREAM_WAIT} works only as the target of a task.")
    if not (keys := awaited.keys_of({"tasks": tasks})):
        raise punctual.PermanentFailure(awaited.INVALID)
    if awaited.has_invalid_ahead({"ahead": ahead}):
        raise punctual.PermanentFailure(awaited.INVALID_AHEAD)
    state = Wait.of(UUID(run.task_id), UUID(run.id), run.scheduled_for, {"tasks": tasks, "ahead": ahead})
    loop = asyncio.get_running_loop()
    start = loop.time()
    end = start + run_context.deadline.get() - time.monotonic() - MARGIN
    with _polled(state) as changed, contextlib.suppress(TimeoutError):
        async with asyncio.timeout_at(end) as timeout:
            while state.missing and not state.problem:
                await changed.wait()
                changed.clear()
                timeout.reschedule(end - max(0.0, state.earlier_seconds))
                if state.missing and not state.problem:
                    punctual.progress(1 - len(state.missing) / len(keys), f"Waiting for {_describe(state)}")
    if state.missing and not state.problem and state.earlier_seconds < -MARGIN:
        output.warn(f"The wait continues, because its timeout counts from {format_time(state.due_at)}.")
        raise outcomes.Postponed(after=max(0.0, start - state.earlier_seconds - loop.time()))
    if state.missing:
        raise UpstreamMissing(state.problem or f"Still waiting at the timeout for {_describe(state)}.")
    punctual.progress(1)
    return results.dump(state.accepted)


def _describe(wait: Wait) -> str:
    return ", ".join(f"{name} ({state})" for name, state in wait.missing.items())


def register() -> None:
    """Add the target after the task modules, unless one of them or another app has its name."""
    if UPSTREAM_WAIT not in celery_app.tasks and not settings.load().names_external(UPSTREAM_WAIT):
        celery_app.task(name=UPSTREAM_WAIT, batchable=False, only_waits=True, shared=False)(wait)

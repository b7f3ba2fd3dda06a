"""The run that a target executes: its task, slot and attempt."""

import json
from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from dataclasses import dataclass
from datetime import datetime
from typing import Any

from punctual.execution import excerpts, threads


@dataclass(frozen=True, kw_only=True)
class Cause:
    """The upstream run that triggered the current run."""

    id: str
    task_name: str
    state: str
    """`succeeded` or `failed`."""
    result: Any = None
    """The return value of its target, as JSON keeps it. Reading a truncated part fails the run."""
    error: dict[str, str] | None = None
    """The `type` and `message` of its error."""


def decode_cause(text: str | None) -> Cause | None:
    """Return the cause in a message. Ignore fields that a later release has added."""
    if not text:
        return None
    fields = {name: value for name, value in json.loads(text).items() if name in Cause.__annotations__}
    fields["result"] = excerpts.mark(fields.get("result"), fields["task_name"])
    return Cause(**fields)


_SLOT: Any = None
"""The default of `planned_for`, which is never None after the construction."""


@dataclass(frozen=True, kw_only=True)
class CurrentRun:
    """The run that is executing."""

    id: str
    """The same in every attempt, so it can serve as an idempotency key."""
    task_id: str
    task_name: str
    scheduled_for: datetime
    """The slot, in the time zone of the task's schedule."""
    attempt: int = 1
    caused_by: Cause | None = None
    """For a task with the schedule `after`, the run of its upstream task. None for a manual run that repeats none."""
    planned_for: datetime = _SLOT
    """The time of the schedule without jitter, and before a calendar moved it. The default is `scheduled_for`."""

    def __post_init__(self) -> None:
        if self.planned_for is _SLOT:
            object.__setattr__(self, "planned_for", self.scheduled_for)


_current: ContextVar[CurrentRun] = ContextVar("current_run")


def current_run() -> CurrentRun:
    """Return the run that called this code. Raise RuntimeError if the code was not called by a run."""
    try:
        return _current.get()
    except LookupError:
        raise RuntimeError(
            "current_run() works only while Punctual executes a run. In a test, call it within `punctual.running`."
        ) from None


def progress(fraction: float, text: str = "") -> None:
    """Report how much of the current run is done, from 0 to 1, and describe the current step.

    This prints a line that Punctual understands. So programs can report their progress too.
    """
    if not 0 <= fraction <= 1:
        raise ValueError(f"fraction must be between 0 and 1, not {fraction!r}")
    print(f"::progress {fraction:.4f} {' '.join(text.split())}".rstrip(), flush=True)  # noqa: T201


@contextmanager
def running(run: CurrentRun) -> Iterator[None]:
    """Make `current_run` return this run, also in threads that are started meanwhile.

    Workers call it; your tests can call it too.
    """
    threads.inherit_context(_current)
    token = _current.set(run)
    try:
        yield
    finally:
        _current.reset(token)

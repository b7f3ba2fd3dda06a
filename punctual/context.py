"""The run that a target executes: its task, slot and attempt."""

import json
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from dataclasses import dataclass
from datetime import datetime
from types import EllipsisType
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


@dataclass(frozen=True, kw_only=True)
class LastSuccess:
    """The successful run of a task with the latest planned time."""

    id: str
    planned_for: datetime
    """In the time zone of the task's schedule."""
    started_at: datetime
    result: Any = None
    """The return value of its target, as JSON keeps it. Reading a truncated part fails the run."""


_LAST_SUCCESS = "_last_success"
"""The attribute of a run with that value, or with the function that reads it. As a field, `asdict` would read it."""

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

    @property
    def last_success(self) -> LastSuccess | None:
        """The success of this task with the latest planned time, or None before the first one."""
        if _LAST_SUCCESS not in vars(self):
            if _current.get(None) is self:  # in a test
                return None
            raise RuntimeError("This copy of a run has no last_success. Read it from current_run(), and pass it on.")
        if callable(read := vars(self)[_LAST_SUCCESS]):
            vars(self)[_LAST_SUCCESS] = read(self)
        success: LastSuccess | None = vars(self)[_LAST_SUCCESS]
        return success

    def __getstate__(self) -> dict[str, Any]:
        return {name: value for name, value in vars(self).items() if not callable(value)}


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
def running(
    run: CurrentRun,
    *,
    last_success: LastSuccess | Callable[[CurrentRun], LastSuccess | None] | EllipsisType | None = ...,
) -> Iterator[None]:
    """Make `current_run` return this run, also in threads that are started meanwhile.

    Workers call it; your tests can call it too. The run has no `last_success` unless you give one.
    """
    if last_success is not ...:
        vars(run)[_LAST_SUCCESS] = last_success
    threads.inherit_context(_current)
    token = _current.set(run)
    try:
        yield
    finally:
        _current.reset(token)

"""The values of the placeholders with which a run reads the last success of its task."""

from dataclasses import dataclass
from datetime import datetime
from typing import NamedTuple

from app.arguments import causes, shifts
from punctual import CurrentRun, LastSuccess, PermanentFailure, Skip

PREFIX = "last_success."

PATTERN = rf"last_success\.(?:planned_for(?:{shifts.PATTERN})?(?::[^{{}}]+)?|{causes.RESULT})"


class Unread(Exception):
    """The arguments have such a placeholder, so the caller must make a `RunWithValues` first."""


class LastValues(NamedTuple):
    success: LastSuccess | None
    start: datetime
    """The start or creation of the task."""

    @property
    def planned_for(self) -> datetime:
        return self.success.planned_for if self.success else self.start

    def require_work(self, run: CurrentRun) -> None:
        """Raise Skip if the last success has done the work of a run."""
        # as timestamps, because Python compares the times of one zone by their clock, which repeats an hour in autumn
        if self.success and run.planned_for.timestamp() <= self.planned_for.timestamp():
            raise Skip(f"The run for {self.planned_for.isoformat(timespec='seconds')} has already succeeded.")

    def require_window(self, run: CurrentRun) -> None:
        """Raise an exception if the time since the start of the task would be negative."""
        if self.success or run.planned_for.timestamp() >= self.start.timestamp():
            return
        message = f"This run is older than its task, which began at {self.start.isoformat(timespec='seconds')}."
        if run.scheduled_for.timestamp() >= self.start.timestamp():  # only jitter or a calendar has moved it there
            raise Skip(message)
        raise PermanentFailure(f"{message} Set starts_at to the time from which it must process data, and retry.")

    def result_text(self, placeholder: str, task_name: str) -> str:
        return causes.result_text(placeholder, self.success.result, task_name) if self.success else ""


@dataclass(frozen=True, kw_only=True)
class RunWithValues(CurrentRun):
    last: LastValues

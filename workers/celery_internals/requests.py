"""Messages with runs in a worker's main process, for Celery's events and remote control.

Celery's own tracer does not execute them, because it cannot record runs. Ordinary calls from other apps still use it.
"""

from typing import Any
from uuid import UUID

from celery.worker import state

from workers.celery_internals.redaction import MaskedRequest


class RunRequest(MaskedRequest):
    """One or more runs of a target."""

    runs: int
    """Their number."""

    retries = 0
    """The number of earlier attempts of a single run."""

    is_terminated = False

    def run_ids(self) -> list[UUID]:
        raise NotImplementedError

    def shown_args(self) -> str:
        return super().shown_args() if self.runs == 1 else f"{self.runs} runs"

    def send_event(self, type: str, **fields: Any) -> None:  # noqa: A002 - Celery's own signature
        """Send no event before the start. The message may still be dropped, and monitors would show it forever."""
        if not self.time_start:
            return
        if type == "task-started":
            if self.retries:  # otherwise monitors keep the failure of the last attempt
                super().send_event("task-retried")
            arguments = {"args": self.argsrepr, "kwargs": self.kwargsrepr}
            super().send_event("task-received", name=self.name, retries=self.retries, **arguments)
        super().send_event(type, **fields)

    def terminate(self, pool: Any, signal: Any = None) -> None:  # noqa: ARG002 - Celery's own signature
        """Send no signal, because `workers.node.revocations` cancels the runs."""
        self.is_terminated = True

    def ended(self, error: str | None, seconds: float) -> None:
        """Report the message as done. If any of its runs failed, `error` is the type of the last exception."""
        state.task_ready(self, successful=error is None)
        if error is None:
            self.send_event("task-succeeded", result=None, runtime=seconds)
        elif self.is_terminated:
            self.send_event("task-revoked", terminated=True, signum=None, expired=False)
        else:
            self.send_event("task-failed", exception=error, traceback=None)

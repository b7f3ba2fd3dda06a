"""Messages with runs in a worker's main process, for Celery's events and remote control.

Celery's own tracer does not execute them, because it cannot record runs. Ordinary calls from other apps still use it.
"""

from typing import Any

from celery.worker import state

from app import messages
from app.messages import Batch
from workers.celery_internals.redaction import MaskedRequest


class RunRequest(MaskedRequest):
    """A message with one or more runs of a target."""

    def __init__(self, message: Any, **options: Any) -> None:
        """Raise an exception for an invalid message."""
        super().__init__(message, **options)
        self.content = messages.read_content(self.request_dict, self.args, self.kwargs)
        self.batch = Batch.decode(self.content)
        self.references = [each.reference for each in self.batch.messages]

    def shown_args(self) -> str:
        runs = len(self.content["runs"])
        return super().shown_args() if runs == 1 else f"{runs} runs"

    def ended(self, error: str | None, seconds: float) -> None:
        """Report the message as done. If any of its runs failed, `error` is the type of the last exception."""
        state.task_ready(self, successful=error is None)
        if error is None:
            self.send_event("task-succeeded", result=None, runtime=seconds)
        else:
            self.send_event("task-failed", exception=error, traceback=None)

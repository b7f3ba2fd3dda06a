"""Messages with runs in a worker's main process, for Celery's events and remote control.

Celery's own tracer does not execute them, because it cannot record runs. Ordinary calls from other apps still use it.
"""

from celery.worker import state

from workers.celery_internals.redaction import MaskedRequest


class RunRequest(MaskedRequest):
    """One or more runs of a target."""

    runs: int
    """Their number."""

    def shown_args(self) -> str:
        return super().shown_args() if self.runs == 1 else f"{self.runs} runs"

    def received(self) -> None:
        state.task_reserved(self)
        self.send_event("task-received", name=self.name, args=self.argsrepr, kwargs=self.kwargsrepr)

    def ended(self, error: str | None, seconds: float) -> None:
        """Report the message as done. If any of its runs failed, `error` is the type of the last exception."""
        state.task_ready(self, successful=error is None)
        if error is None:
            self.send_event("task-succeeded", result=None, runtime=seconds)
        else:
            self.send_event("task-failed", exception=error, traceback=None)

"""Whether this worker is ready: it is not while its processes cannot record the outcomes of their runs."""

from typing import Any

from celery.worker.control import inspect_command

from workers.event_loop.parent.pool import loops
from workers.pool.recorder import recorder

STALLED_AFTER = 15.0
"""Seconds after which the recording of an outcome counts as stalled."""


def is_stalled() -> bool:
    waits = [recorder.recording_for()]
    waits += [each.page.recording_for() for each in loops.processes if not each.has_ended]
    return max(waits) > STALLED_AFTER


@inspect_command(default_timeout=0.2)  # type: ignore[untyped-decorator]
def ping(_state: Any, **_: Any) -> dict[str, str]:
    """Answer `celery inspect ping`, which the health checks of containers use."""
    if is_stalled():
        return {"error": f"This worker has tried to record an outcome for over {STALLED_AFTER:g} s. Check its log."}
    return {"ok": "pong"}

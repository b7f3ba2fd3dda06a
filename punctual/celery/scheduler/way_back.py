"""Returns the schedule to the app's own scheduler when `celery beat` starts without `punctual.celery:Scheduler`."""

import logging
import threading
import time
from http import HTTPStatus
from typing import Any

from punctual.celery.scheduler import choice
from punctual.celery.scheduler.copier import BATCH, last_runs
from punctual.celery.scheduler.lease import post
from punctual.client import Client
from punctual.errors import PunctualError, Rejected
from punctual.types import Json

RETRY_INTERVAL = 5.0

log = logging.getLogger(__name__)


def release(scheduler: Any) -> None:
    """Pause the tasks of the app, and store their last runs, before its own scheduler sends a call."""
    owner = choice.owner(scheduler.app)
    client = Client()
    try:
        states = _pause(client, owner)
    except PunctualError as exc:
        log.warning("cannot pause the tasks of %s in Punctual, so they may run twice; retrying: %s", owner, exc)
        threading.Thread(target=_keep_trying, args=(client, owner), name="punctual-release", daemon=True).start()
        return
    with client:
        if not states:
            return
        reader = choice.reader(scheduler, type(scheduler))
        states = [state for state in states if not state["is_written"] or not reader.is_shared]
        for start in range(0, len(states), BATCH):
            batch = states[start : start + BATCH]
            reader.write(last_runs(batch))
            post(client, owner, "release", {"written": {state["key"]: state["total_run_count"] for state in batch}})
    if hasattr(scheduler, "Model"):
        scheduler._initial_read = True  # noqa: SLF001 - django-celery-beat has loaded its rows before this signal
    log.warning("paused the tasks of %s in Punctual, because this beat sends their calls again", owner)


def _pause(client: Client, owner: str) -> list[Json]:
    """Return the entries of the app once all their tasks are paused."""
    try:
        while (response := post(client, owner, "release", {}))["more"]:
            pass
    except Rejected as exc:
        # Punctual has never followed this app, or not with this key
        if exc.status in {HTTPStatus.NOT_FOUND, HTTPStatus.FORBIDDEN}:
            return []
        raise
    return list(response["entries"])


def _keep_trying(client: Client, owner: str) -> None:
    with client:
        while True:
            time.sleep(RETRY_INTERVAL)
            try:
                _pause(client, owner)
            except PunctualError:
                continue
            log.warning("Punctual answers again, and runs no task of %s", owner)
            return

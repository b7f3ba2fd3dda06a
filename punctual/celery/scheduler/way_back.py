"""Keeps the tasks of an app paused while its `celery beat` runs without `punctual.celery:Scheduler`."""

import atexit
import contextlib
import logging
import threading
from http import HTTPStatus
from typing import Any

from punctual.celery.scheduler.copier import BATCH, last_runs
from punctual.celery.scheduler.lease import hide_requests, post
from punctual.celery.scheduler.reading import choice
from punctual.client import Client
from punctual.errors import PunctualError, Rejected
from punctual.types import Json

RENEW_INTERVAL = 2.0

REFUSED_INTERVAL = 60.0
"""Seconds between two requests if the key lacks the right, or if the server is too old for them."""

REFUSALS = frozenset({HTTPStatus.UNAUTHORIZED, HTTPStatus.FORBIDDEN, HTTPStatus.NOT_FOUND})

EXIT_TIMEOUT = 2.0

log = logging.getLogger(__name__)


def release(scheduler: Any) -> None:
    """Pause the tasks of the app, and store their last runs, before its own scheduler sends a call."""
    hide_requests()
    thread = Release(Client(), choice.owner(scheduler.app))
    states = thread.pause(with_entries=True)
    thread.start()
    atexit.register(thread.note_end)
    if states:
        log.warning("paused the tasks of %s in Punctual, because this beat sends their calls again", thread.owner)
        try:
            _write_back(scheduler, thread.client, thread.owner, states)
        finally:
            _reload(scheduler)


class Release(threading.Thread):
    """Repeats the request, so that Punctual takes over only after this beat has ended, and then does so by itself."""

    def __init__(self, client: Client, owner: str) -> None:
        super().__init__(name="punctual-release", daemon=True)
        self.client = client
        self.owner = owner
        self.error: PunctualError | None = None
        self.stopping = threading.Event()

    def run(self) -> None:
        while not self.stopping.wait(self._interval()):
            self.pause()

    def pause(self, *, with_entries: bool = False) -> list[Json]:
        """Pause all tasks of the app. Return its entries if asked for, and if Punctual answers."""
        try:
            response: Json = {"more": True}
            while response["more"]:
                response = post(self.client, self.owner, "release", {"with_entries": with_entries})
        except PunctualError as exc:
            self._note_error(exc)
            return []
        if self.error:
            log.warning("Punctual answers again, and runs no task of %s", self.owner)
        self.error = None
        return list(response["entries"])

    def note_end(self) -> None:
        """Send a last request, because its time shows which slots this beat has sent."""
        self.stopping.set()
        if self.error is None:
            with contextlib.suppress(PunctualError):
                post(self.client, self.owner, "release", {}, timeout=EXIT_TIMEOUT)

    def _note_error(self, error: PunctualError) -> None:
        is_old_server = isinstance(error, Rejected) and error.status == HTTPStatus.NOT_FOUND
        if self.error is None and not is_old_server:
            message = "cannot pause the tasks of %s; if Punctual has any, they run twice. Retrying: %s"
            log.warning(message, self.owner, error)
        self.error = error

    def _interval(self) -> float:
        if isinstance(self.error, Rejected) and self.error.status in REFUSALS:
            return REFUSED_INTERVAL
        return RENEW_INTERVAL


def _write_back(scheduler: Any, client: Client, owner: str, states: list[Json]) -> None:
    reader = choice.reader(scheduler, type(scheduler))
    states = [state for state in states if not state["is_written"] or not reader.is_shared]
    for start in range(0, len(states), BATCH):
        batch = states[start : start + BATCH]
        reader.write(last_runs(batch))
        post(client, owner, "release", {"written": {state["key"]: state["total_run_count"] for state in batch}})


def _reload(scheduler: Any) -> None:
    """Let django-celery-beat load its rows again, because it has loaded them before the runs were written."""
    if hasattr(scheduler, "Model"):
        scheduler.schedule_changed()  # if it noticed our edits within its first tick, it would send a due row twice
        scheduler._initial_read = True  # noqa: SLF001 - it has no public way

"""Keeps the tasks of an app paused while its `celery beat` runs without `punctual.celery:Scheduler`."""

import atexit
import contextlib
import logging
import threading
import time
from http import HTTPStatus
from typing import Any

from punctual.celery.scheduler.copier import BATCH, last_runs
from punctual.celery.scheduler.inquiries import Inquirer
from punctual.celery.scheduler.lease import hide_requests, post
from punctual.celery.scheduler.reading import choice
from punctual.client import Client
from punctual.errors import PunctualError, Rejected
from punctual.types import Json

RENEW_INTERVAL = 2.0

REFUSED_INTERVAL = 60.0
"""Seconds between two requests if the key lacks the right."""

REFUSALS = frozenset({HTTPStatus.UNAUTHORIZED, HTTPStatus.FORBIDDEN})
"""Not 404, because a proxy may answer so during an outage."""

EXIT_TIMEOUT = 2.0

INQUIRY_TIMEOUT = 3.0
"""Seconds for which a starting beat waits for Punctual's workers if the API does not answer."""

log = logging.getLogger(__name__)


def release(scheduler: Any) -> None:
    """Pause the tasks of the app, and store their last runs, before its own scheduler sends a call."""
    hide_requests()
    owner = choice.owner(scheduler.app)
    thread = Release(Client(), owner, Inquirer(scheduler.app, owner, "celery beat", is_ordinary=True))
    states = thread.pause(with_entries=True)
    thread.start()
    atexit.register(thread.note_end)
    if states:
        log.warning("paused the tasks of %s in Punctual, because this beat sends their calls again", thread.owner)
        try:
            _write_back(scheduler, thread, states)
        finally:
            _reload(scheduler)


class Release(threading.Thread):
    """Repeats the request, so that Punctual takes over only after this beat has ended, and then does so by itself."""

    def __init__(self, client: Client, owner: str, inquirer: Inquirer | None = None) -> None:
        super().__init__(name="punctual-release", daemon=True)
        self.client = client
        self.owner = owner
        self.inquirer = inquirer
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
            return self._hold_over_broker(with_runs=with_entries)
        if self.inquirer:
            self.inquirer.close()
        if self.error:
            log.warning("Punctual answers again, and runs no task of %s", self.owner)
        self.error = None
        return list(response["entries"])

    def _hold_over_broker(self, *, with_runs: bool) -> list[Json]:
        """Stop Punctual's beats, which keep firing if only the API is down. Return the last runs if asked for."""
        if self.inquirer is None or self._is_refused():
            return []
        end = time.monotonic() + INQUIRY_TIMEOUT
        while not (answers := self.inquirer.poll(with_runs=with_runs)):
            if not with_runs or self.inquirer.connection is None or time.monotonic() > end:
                return []
        return list(answers[-1].get("runs", ()))

    def note_end(self) -> None:
        """Send a last request, because its time shows which slots this beat has sent."""
        self.stopping.set()
        if self.error is None:
            with contextlib.suppress(PunctualError):
                post(self.client, self.owner, "release", {}, timeout=EXIT_TIMEOUT)

    def _note_error(self, error: PunctualError) -> None:
        is_old_server = isinstance(error, Rejected) and error.status == HTTPStatus.NOT_FOUND
        if self.error is None and not is_old_server:
            message = "cannot pause the tasks of %s; Punctual may run them too. Retrying: %s"
            log.warning(message, self.owner, error)
        self.error = error

    def _interval(self) -> float:
        return REFUSED_INTERVAL if self._is_refused() else RENEW_INTERVAL

    def _is_refused(self) -> bool:
        return isinstance(self.error, Rejected) and self.error.status in REFUSALS


def _write_back(scheduler: Any, thread: Release, states: list[Json]) -> None:
    reader = choice.reader(scheduler, type(scheduler))
    states = [state for state in states if not state["is_written"] or not reader.is_shared]
    for start in range(0, len(states), BATCH):
        batch = states[start : start + BATCH]
        reader.write(last_runs(batch))
        if thread.error is None:
            written = {state["key"]: state["total_run_count"] for state in batch}
            post(thread.client, thread.owner, "release", {"written": written})


def _reload(scheduler: Any) -> None:
    """Let django-celery-beat load its rows again, because it has loaded them before the runs were written."""
    if hasattr(scheduler, "Model"):
        scheduler.schedule_changed()  # if it noticed our edits within its first tick, it would send a due row twice
        scheduler._initial_read = True  # noqa: SLF001 - it has no public way

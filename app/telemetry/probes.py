"""`/healthz` and `/readyz` of a beat or worker, in front of the metrics on its metrics port."""

import json
import threading
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from wsgiref.types import StartResponse, WSGIApplication, WSGIEnvironment

Problems = Mapping[str, Sequence[str]]

MAX_LOOP_AGE = 60.0
"""Seconds without a turn of the main loop after which a process counts as hung. A restart interrupts all its runs."""

MAX_WAIT = 5.0
"""Seconds that a readiness check waits for an earlier one."""


@dataclass(kw_only=True)
class Probes:
    """The liveness and readiness checks of one process."""

    loop_age: Callable[[], float]
    """Returns the seconds since the main loop last made progress. It must not use the network."""
    problems: Callable[[], Problems]
    _lock: threading.Lock = field(default_factory=threading.Lock)

    def wrap(self, metrics: WSGIApplication) -> WSGIApplication:
        """Return an application that answers the probes, and leaves all other paths to `metrics`."""

        def application(environ: WSGIEnvironment, start_response: StartResponse) -> Iterable[bytes]:
            if environ["PATH_INFO"] == "/healthz":
                return _answer(start_response, "ok", self._liveness())
            if environ["PATH_INFO"] == "/readyz":
                return _answer(start_response, "ready", self._liveness() or self._readiness())
            return metrics(environ, start_response)

        return application

    def _liveness(self) -> Problems:
        age = self.loop_age()
        if age > MAX_LOOP_AGE:
            return {"process": [f"the main loop has hung for {age:.0f} s"]}
        return {}

    def _readiness(self) -> Problems:
        # One at a time, so that many requests cannot occupy the database connections of the process.
        if not self._lock.acquire(timeout=MAX_WAIT):
            return {"process": ["an earlier check still waits for a store"]}
        try:
            return self.problems()
        finally:
            self._lock.release()


def _answer(start_response: StartResponse, status: str, problems: Problems) -> list[bytes]:
    headers = [("Content-Type", "application/json")]
    if problems:
        start_response("503 Service Unavailable", headers)
        return [json.dumps({"code": "unavailable", "errors": problems}).encode()]
    start_response("200 OK", headers)
    return [json.dumps({"status": status}).encode()]

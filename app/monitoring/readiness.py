"""Whether a web, beat or worker can work: it has logged in to its stores, the schema fits, and it has its rights."""

import logging
import mmap
from collections.abc import Callable
from functools import partial

from sqlalchemy.orm import Session

from app import db, errors, settings, shards
from app.broker import connections
from app.db import rights, schema
from app.redis import clients
from app.shards import availability
from app.telemetry import outages

Problems = dict[str, list[str]]
"""Sentences by store: `database`, `redis` or `broker`. They contain no address, because probes need no key."""

LOGIN_FAILED = "cannot log in. Check that the server runs, and the address and password in its URL"

START_INTERVAL = 1.0
"""Seconds between two checks while a starting process waits for the database."""

log = logging.getLogger(__name__)


class Readiness:
    """The readiness of a process and of its later forks.

    One login to each store is enough, because it proves the settings. After that, the process can work through an
    outage of Redis, the broker or another shard.
    """

    def __init__(self, process: str) -> None:
        self.process = process
        self.pings: list[tuple[str, Callable[[], object]]] = []
        for shard in range(shards.count()):
            self.pings.append(("database", partial(availability.attempt, shard, db.ping)))
        self.pings += [("redis", clients.ping), ("broker", connections.ping)]
        # Shared memory, because one of gunicorn's processes may get its first probe during an outage.
        self.has_logged_in = mmap.mmap(-1, len(self.pings))
        self.waiting = outages.Outage(log)

    def problems(self) -> Problems:
        """Return the first reason why the process is not ready, or nothing."""
        for index, (store, ping) in enumerate(self.pings):
            if self.has_logged_in[index]:
                continue
            try:
                ping()
            except errors.Unavailable:
                return {store: [LOGIN_FAILED]}
            self.has_logged_in[index] = True
        problem = self._check_database(database_problem)
        if problem:
            return {"database": [problem]}
        return {}

    def must_wait(self) -> bool:
        """Return whether a starting beat or worker must wait for the release job, and log the reason.

        Kubernetes keeps only requests from a pod that is not ready. It would still take buckets and runs.
        """
        if not settings.load().PUNCTUAL_WAIT_FOR_DATABASE:
            return False
        problem = self._check_database(_unfinished_release)
        if problem:
            self.waiting.begin("waiting for the database: %s", problem)
            return True
        self.waiting.end("the database is ready")
        return False

    def _check_database(self, check: Callable[[Session, str], str | None]) -> str | None:
        """Check the shard of a beat or worker. Web needs at least one shard, and checks all that answer."""

        def check_current(_shard: int) -> str | None:
            db.ping()  # fails on a standby
            with db.transaction() as session:
                return check(session, self.process)

        try:
            if self.process != "web":
                return check_current(shards.current())
            by_shard = availability.attempt_each(check_current)
        except errors.Unavailable:
            return LOGIN_FAILED
        return next(filter(None, by_shard.values()), None)


def database_problem(session: Session, process: str) -> str | None:
    """Return why this kind of process cannot use the database of a session, or None."""
    return schema.problem(session.connection().exec_driver_sql) or rights.problem(session, process)


def _unfinished_release(session: Session, process: str) -> str | None:
    """Ignore manual changes of the schema, because a dropped index must not keep a restarted beat from firing."""
    return schema.pending_migration(session.connection().exec_driver_sql) or rights.problem(session, process)

"""The status of a beat: a row in PostgreSQL for `GET /cluster`, and a file for a probe on the same machine."""

import contextlib
import json
import logging
import os
import socket
from collections import deque
from collections.abc import Iterable, Sequence
from datetime import datetime, timedelta
from pathlib import Path
from typing import Any
from uuid import uuid4

from prometheus_client import Metric

from app import clock, db
from app.broker import alarms, publisher
from app.enums import NodeKind
from app.monitoring import backups, broker_outages, bursts, disks, nodes
from app.notifications import contacts
from app.telemetry import metrics_server
from beat import pacing
from beat.chores.turns import TurnResult
from beat.leases import Leases

NAME = f"celerybeat-{uuid4().hex[:6]}@{socket.gethostname()}"
"""Unique, because a second beat of the same name could not use its control queue."""

MAX_QUARANTINED = 20
"""The number of quarantined entries that are shown. Older ones are dropped."""

BROKER_FAILURE_TTL = 20.0
"""Seconds for which a failed check of the broker counts."""

log = logging.getLogger(__name__)


class BeatStatus:
    """The status of this beat. The scheduler and the chores update it, and the watchdog reads it."""

    def __init__(self, leases: Leases, health_file: Path | None) -> None:
        self.leases = leases
        self.health_file = health_file
        if health_file and _is_foreign(health_file):
            log.error("not writing the health file: %s is another file. Change PUNCTUAL_HEALTH_PATH", health_file)
            self.health_file = None
        self.publishers: list[publisher.Publisher] = []
        self.unreadable: deque[dict[str, Any]] = deque(maxlen=MAX_QUARANTINED)
        self.started_at = self.ticked_at = clock.monotonic()
        self.clock_ahead = timedelta(0)
        """By how much PostgreSQL's clock is ahead of this machine's, at least. Negative if it is behind."""
        self.busy = pacing.BusyPeriod()
        self.disks = disks.Watch()
        self.backups = backups.Watch()
        self.has_write_error = False

    def now(self) -> datetime:
        """Return PostgreSQL's time without a query."""
        return clock.now() + self.clock_ahead

    def record_tick(self) -> None:
        """Note the end of a tick, successful or not."""
        self.ticked_at = clock.monotonic()

    def tick_age(self) -> float:
        """Return the seconds since the end of the last tick."""
        return clock.monotonic() - self.ticked_at

    def quarantine(self, member: str, bucket: int) -> None:
        """Remember an entry that does not belong to a task. Its name may hold any character, so it is stored as a
        literal."""
        self.unreadable.append({"bucket": bucket, "member": ascii(member)[:200], "at": clock.now().isoformat()})

    def health(self) -> dict[str, Any]:
        """Return role, buckets and the age of the last tick."""
        buckets = sorted(self.leases.held_buckets())
        age = round(self.tick_age(), 3)
        return {"role": "leader" if buckets else "standby", "buckets": buckets, "last_tick_age": age}

    def gauges(self) -> Iterable[Metric]:
        """Yield the number of held buckets and the age of the last tick as metrics."""
        yield metrics_server.gauge(
            "punctual_beat_buckets", "Buckets that this beat holds.", len(self.leases.held_buckets())
        )
        age = self.tick_age()
        yield metrics_server.gauge(
            "punctual_beat_last_tick_age_seconds", "Seconds since the end of this beat's last tick.", age
        )

    def announce(self) -> TurnResult:
        """Write this beat's row in `nodes`."""
        problems = {"undeclared_queues": _undeclared(self.publishers), "invalid_entries": list(self.unreadable)}
        uptime = timedelta(seconds=clock.monotonic() - self.started_at)
        asked_at, time_ = clock.now(), db.ping()
        # PostgreSQL read its clock at an unknown time between the question and the answer
        self.clock_ahead = time_ - min(max(time_, asked_at), clock.now())
        clock_ahead = round(self.clock_ahead.total_seconds(), 3)
        details = self.health() | {"problems": problems, "clock_ahead": clock_ahead, **contacts.announcement()}
        details["lacks_broker"] = _lacks_broker(self.publishers)
        details[broker_outages.ALARM] = alarms.alarm.is_on
        details |= self.disks.announcement() | self.backups.announcement()
        if busy_since := self.busy.since(time_):
            details[bursts.BUSY_SINCE] = busy_since.timestamp()
        nodes.announce(None, NodeKind.BEAT, NAME, uptime, details)
        return TurnResult(1)

    def leave(self) -> None:
        """Delete this beat's row and its health file at a clean stop. May raise Unavailable."""
        if self.health_file:
            with contextlib.suppress(OSError):
                self.health_file.unlink()
        with db.statement() as session:
            nodes.remove(session, NAME)

    def write_health(self) -> None:
        """Replace the health file atomically, so that a probe never reads half of it. Never waits for the network."""
        if self.health_file is None:
            return
        new_file = self.health_file.with_name(f"{self.health_file.name}.{os.getpid()}")
        try:
            new_file.write_text(
                json.dumps({"name": NAME, "at": clock.now().isoformat()} | self.health()), encoding="utf-8"
            )
            new_file.replace(self.health_file)
        except OSError as exc:
            if not self.has_write_error:
                log.error("cannot write the health file: %s", exc)  # noqa: TRY400 - a traceback would not help
            self.has_write_error = True
        else:
            self.has_write_error = False


def _is_foreign(path: Path) -> bool:
    """Return whether a health file would replace something else, such as a log or /dev/null."""
    try:
        if not path.is_file():
            return path.exists()
        with path.open("rb") as file:
            head = file.read(4096)
    except OSError:  # writing reports the cause
        return False
    return bool(head) and not (head.startswith(b'{"name": ') and b'"role": ' in head)


def _lacks_broker(publishers: Sequence[publisher.Publisher]) -> bool:
    """Return whether the last check of the broker has failed, whichever thread made it."""
    since = max([clock.monotonic() - BROKER_FAILURE_TTL, *(each.answered_at for each in publishers)])
    return any(each.failed_at > since for each in publishers)


def _undeclared(publishers: Iterable[publisher.Publisher]) -> list[dict[str, str]]:
    queues = {name: reason for publisher in publishers for name, reason in tuple(publisher.undeclared.items())}
    return [{"name": name, "reason": reason} for name, reason in sorted(queues.items())]

"""Wake the beats over Redis pub/sub when a task changes.

Losing a wake-up is harmless, because the beats also poll PostgreSQL.
"""

import json
import logging
from collections.abc import Iterable
from dataclasses import dataclass
from functools import cache, partial
from uuid import UUID

import redis
from sqlalchemy.orm import Session

from app import clock, db
from app.redis import clients

log = logging.getLogger(__name__)

CHANNEL = "punctual:wakeup"
COOLDOWN = 2.0
"""After a failure, send no wake-ups for this many seconds, because an unavailable Redis must not slow the API down."""


@dataclass(frozen=True, kw_only=True)
class Wakeup:
    """A message to the beat that owns `bucket`.

    If `run` is set, this run must be sent. Otherwise a task in the bucket changed.
    """

    bucket: int
    run: UUID | None = None

    def encode(self) -> str:
        return json.dumps({"bucket": self.bucket, "run": str(self.run) if self.run else None})

    @classmethod
    def decode(cls, data: str) -> "Wakeup | None":
        """Return the wake-up, or None if the text is invalid, because any Redis client can publish to the channel."""
        try:
            fields = json.loads(data)
            return cls(bucket=int(fields["bucket"]), run=UUID(fields["run"]) if fields["run"] else None)
        except (ValueError, TypeError, KeyError, AttributeError):
            return None


class WakeupSender:
    """Publishes wake-ups from any thread. After a failure it pauses for COOLDOWN seconds."""

    def __init__(self) -> None:
        self.client = clients.client()
        self.paused_until = 0.0

    def send(self, wakeup: Wakeup) -> None:
        if clock.monotonic() < self.paused_until:
            return
        try:
            self.client.publish(CHANNEL, wakeup.encode())
        except redis.RedisError as exc:
            self.paused_until = clock.monotonic() + COOLDOWN
            log.warning("wake-up not sent, beats will see the change at their next tick: %s", type(exc).__name__)


@cache
def wakeup_sender() -> WakeupSender:
    return WakeupSender()


def send(session: Session, bucket: int, run: UUID | None = None) -> None:
    """Wake the beat that owns `bucket` after the commit, because a task in it changed or `run` must be sent."""
    wakeups: set[Wakeup] | None = session.info.get("wakeups")
    if wakeups is None:
        wakeups = session.info["wakeups"] = set()
        db.after_commit(session, partial(_send_all, wakeups))
    wakeups.add(Wakeup(bucket=bucket, run=run))


def _send_all(wakeups: Iterable[Wakeup]) -> None:
    for wakeup in wakeups:
        wakeup_sender().send(wakeup)

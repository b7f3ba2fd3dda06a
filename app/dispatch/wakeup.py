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

from app import db
from app.redis import clients
from app.telemetry import outages

log = logging.getLogger(__name__)

CHANNEL = "punctual:wakeup"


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
    """Publishes wake-ups from any thread."""

    def __init__(self) -> None:
        self.client = clients.client()
        self.outage = outages.Outage(log)

    def send(self, wakeup: Wakeup) -> None:
        try:
            with clients.unless_silent():
                self.client.publish(CHANNEL, wakeup.encode())
        except redis.RedisError as exc:
            self.outage.begin("wake-up not sent, beats will see the change at their next tick: %s", type(exc).__name__)
        else:
            self.outage.end("wake-ups are sent again")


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

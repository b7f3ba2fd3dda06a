"""Lets one process at a time copy a source, and rejects the requests of earlier readings."""

from datetime import UTC, datetime, timedelta
from typing import Any, NamedTuple

from sqlalchemy import select
from sqlalchemy.dialects.postgresql import insert
from sqlalchemy.orm import Session

from app import db, errors, settings
from app.access import actors
from app.models import Source
from app.schedule_sync import entries, identities
from punctual.celery.scheduler.protocol import Role

LEASE_DURATION = timedelta(seconds=4)

RELEASE_DURATION = timedelta(seconds=8)
"""Time after the last request of the app's own scheduler for which no process gets the lease."""

MAX_WAITING_GAP = timedelta(seconds=30)
"""Time without a request for the lease after which no process counts as waiting for the app's own scheduler."""

MAX_ON_BROKER = 50
"""Number of processes to remember in `Source.on_broker`. A forgotten one repeats its inquiry."""

NEVER = datetime(1970, 1, 1, tzinfo=UTC)
"""The `sent_until` of a source whose own schedulers have sent no call since its release."""


class Lease(NamedTuple):
    holder: str | None
    """None while the app's own scheduler runs."""
    released_at: datetime | None
    """Until when the app's own scheduler has sent calls."""
    needs_inquiry: bool = False
    other_entries: list[str] | None = None
    """Some entries of the source if it may hold another schedule. The holder is then None."""


def renew(
    session: Session,
    name: str,
    process: str,
    *,
    is_leaving: bool,
    checks_broker: bool = False,
    scheduler: str | None = None,
    takes_over: bool = False,
) -> Lease:
    """Give the lease to a process, unless another one has it or the app's own scheduler runs. May raise Forbidden."""
    source = _lock_or_create(session, name)
    now = db.now(session)  # after the wait for the lock
    released_at = source.released_at
    sent_until = _sent_until(source)
    if not takes_over:
        other_entries = identities.find_other_entries(session, now, name, scheduler, is_ordinary=False)
        if other_entries is not None:
            return Lease(None, None, other_entries=other_entries)
    # without other apps' targets, no worker answers inquiries, and no call goes to an app's broker
    if checks_broker and settings.load().external_queues and process not in {source.holder, *source.on_broker}:
        return Lease(None, sent_until, needs_inquiry=True)
    # Two new schedules may start together. The lock lets only the first one store its class.
    if scheduler and (not takes_over or source.scheduler is None or source.holder == process):
        source.scheduler = scheduler
    if released_at is not None and now < released_at + RELEASE_DURATION:
        _note_waiting(source, now)
        return Lease(None, sent_until)
    if released_at is not None:
        source.released_at, source.problem_since, source.compared_at = None, None, now
        source.sent_until = None
    if source.version == 0:  # the app's own scheduler may have created the source with another key
        source.scope = _scope(session)
    if released_at is not None or (source.holder != process and source.lease_until <= now):
        source.holder = process
        source.version += 1
    if source.holder == process:
        source.lease_until = now if is_leaving else now + LEASE_DURATION
    return Lease(source.holder, sent_until)


def _sent_until(source: Source) -> datetime | None:
    if source.released_at is None or source.sent_until == NEVER:
        return None
    return source.sent_until or source.released_at


def note_on_broker(session: Session, name: str, process: str) -> None:
    """Record that a process uses Punctual's broker. It asks again if the source is locked, so claims need not wait."""
    source = session.scalar(select(Source).where(Source.name == name).with_for_update(skip_locked=True))
    if source is not None and process not in source.on_broker:
        source.on_broker = [*source.on_broker, str(process)[:255]][-MAX_ON_BROKER:]


def role_of(source: Source, now: datetime, process: str) -> Role:
    if source.released_at is not None:
        return Role.STANDBY if now < source.released_at + RELEASE_DURATION else Role.CANDIDATE
    if source.holder == process:
        return Role.HOLDER
    return Role.STANDBY if now < source.lease_until else Role.CANDIDATE


def _note_waiting(source: Source, now: datetime) -> None:
    """Record since when processes have waited for the app's own scheduler, so that an incident can open."""
    if source.problem_since is None or source.lease_until < now - MAX_WAITING_GAP:
        source.problem_since = now
    source.lease_until = now


def advance(session: Session, name: str, process: str, version: int | None) -> Source:
    """Lock a source for its holder. Raise Conflict unless the request follows the last accepted one.

    Without `version`, the holder begins again, and none of its earlier requests is accepted afterwards.
    """
    source = lock(session, name)
    if source.holder != process or source.released_at is not None or version not in {None, source.version}:
        raise errors.Conflict("A newer reading of this schedule exists. Renew the lease, and read it again.")
    source.version += 1
    return source


def release(session: Session, name: str, scheduler: str | None = None, *, is_idle: bool = False) -> list[str] | None:
    """Reject all processes for RELEASE_DURATION, because the app's own scheduler is running.

    If the source may hold another schedule than that of this class, only return some of its entries.
    """
    source = _lock_or_create(session, name)
    now = db.now(session)
    other_entries = identities.find_other_entries(session, now, name, scheduler, is_ordinary=True)
    if other_entries is not None:
        return other_entries
    if source.released_at is None:
        source.problem, source.problem_since = None, None
    # An idle request may arrive after that of the first call. It then keeps the time of that call.
    if is_idle:
        source.sent_until = _sent_until(source) or NEVER
    else:
        source.sent_until = None
    source.released_at = now
    return None


def note_reading(source: Source, now: datetime, reading: dict[str, Any]) -> None:
    """Record the outcome of the holder's latest reading."""
    source.error = reading["error"]
    if reading["error"] is None:
        source.compared_at = now - reading["age"]
    source.problem = reading.get("problem", source.problem)
    source.problem_since = (source.problem_since or now) if source.problem else None


def _lock_or_create(session: Session, name: str) -> Source:
    now = db.now(session)
    values = {"scope": {}, "holder": "", "lease_until": now, "version": 0, "compared_at": now}
    session.execute(insert(Source).values(name=name, **values).on_conflict_do_nothing())
    return lock(session, name)


def lock(session: Session, name: str) -> Source:
    """Lock a source. Raise NotFound, or Forbidden if a key with other restrictions follows it."""
    source = session.scalars(select(Source).where(Source.name == name).with_for_update()).one_or_none()
    if source is None:
        raise errors.NotFound("There is no such source.")
    scope = _scope(session)
    if scope and source.version and scope != source.scope:
        if not entries.are_all_visible(session, name):
            raise errors.Forbidden(
                f"A key with other restrictions follows {name}. Use that key, one that sees all its tasks, or another"
                " `punctual_owner` in the app."
            )
        source.scope = scope
    return source


def _scope(session: Session) -> dict[str, Any]:
    actor = actors.current(session)
    if actor is None or not actor.is_restricted:
        return {}
    return {"labels": dict(actor.labels), "queues": None if actor.queues is None else sorted(actor.queues)}

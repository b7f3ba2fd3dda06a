"""Offers: the targets, secrets and permissions of a worker. Beats and web processes need not have its settings."""

import hashlib
import json
from collections import defaultdict
from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, field, fields, replace
from datetime import datetime, timedelta
from fnmatch import fnmatchcase
from typing import Any, Self

from sqlalchemy import delete, func, select, update
from sqlalchemy.dialects.postgresql import insert
from sqlalchemy.orm import Session

from app import db, settings
from app.messages import COMMAND, SYSTEM_PREFIX
from app.models import Machine, Node, StoredOffer, Survey, Target
from app.monitoring import nodes
from app.settings.formats import BUILT_IN_TARGET_PATTERN
from punctual.execution import project_targets
from punctual.execution.signatures import find_wrapped

Parameter = Mapping[str, Any]

UNKNOWN = "unknown"
"""The digest for a worker that announces no offer, such as that of an app that is not connected."""

MAX_APP_LAG = timedelta(seconds=25)
"""An app's offer ends if it is this much older than the newest one of its queue. Each is repeated every 15 s."""

RETENTION = timedelta(days=7)

MAX_CACHED = 100

_cached: dict[str, "Offer"] = {}
"""The offers of Punctual's workers by their digest, which is a hash of the content. Limits need them every 40 ms."""


@dataclass(frozen=True, kw_only=True)
class Offer:
    """The facts about a worker that decide whether it can execute a task."""

    targets: Mapping[str, Sequence[Parameter] | None] = field(default_factory=dict)
    """The parameters of each target, or None if they are unknown."""
    queues: Sequence[str] | None = None
    """None stands for every queue."""
    broken_modules: Mapping[str, str] = field(default_factory=dict)
    secrets: Mapping[str, Sequence[str]] = field(default_factory=dict)
    """The permitted receivers of each secret."""
    secrets_with_values: Sequence[str] = ()
    allows_private: bool = False
    external_targets: Sequence[str] = ()
    """Patterns for the targets of other apps."""
    is_complete: bool = True
    """Whether a target that is not listed is known to be missing. An app may share its queue with unconnected ones."""
    former_targets: Collection[str] = ()
    """The targets that an incomplete offer would list if it had them, because they were announced before."""
    files: Mapping[str, str] = field(default_factory=dict)
    """Where the worker looks for programs: see `app.obstacles.files`."""
    machine: str = ""
    """The name of a joined machine, which has its own settings."""

    def has(self, target: str) -> bool:
        """Return whether the worker has announced a target, or a pattern of a project that covers it."""
        return project_targets.find_pattern(target, self.targets) is not None

    def lacks(self, target: str) -> bool:
        """Return whether the worker is known not to have a target."""
        if self.has(target) or target.startswith(SYSTEM_PREFIX) or self.is_external(target):
            return False
        return self.is_complete or target in self.former_targets

    def is_external(self, target: str) -> bool:
        """Return whether the worker's settings leave a target to another app."""
        if not self.external_targets:
            return False
        if project_targets.split(target):
            return any(fnmatchcase(target, each) for each in self.external_targets if not each.startswith("*"))
        if BUILT_IN_TARGET_PATTERN.fullmatch(target) and (target == COMMAND or target in self.targets):
            return False
        return target.startswith("celery.") or any(fnmatchcase(target, each) for each in self.external_targets)

    def to_json(self) -> dict[str, Any]:
        return dict(vars(self))

    @classmethod
    def from_json(cls, content: Mapping[str, Any]) -> Self:
        """Read an offer, without the fields that a later release has added."""
        return cls(**{each.name: content[each.name] for each in fields(cls) if each.name in content})


FITTING = Offer(is_complete=False)
"""Stands in for an unknown offer. It fits every task."""


def is_missing(target: str, of_queue: Sequence[Offer]) -> bool:
    """Return whether a queue has offers, but none with this target.

    Obstacles, limits, incidents, kept slots and the metric for autoscalers all use this answer.
    """
    return bool(of_queue) and all(offer.lacks(target) for offer in of_queue)


def describe_targets(rows: Iterable[Mapping[str, Any]]) -> dict[str, list[Parameter] | None]:
    """Return `Offer.targets`. It omits the texts of defaults, because these may differ between equal processes."""
    targets: dict[str, list[Parameter] | None] = {}
    for row in rows:
        try:
            targets[row["name"]] = [_describe_parameter(each) for each in row["parameters"]]
        except (TypeError, KeyError):  # unknown, or malformed in the report of an app
            targets[row["name"]] = None
    return targets


def _describe_parameter(parameter: Parameter) -> Parameter:
    default = None if parameter["default"] is None else "..."
    described: dict[str, Any] = {"name": str(parameter["name"]), "kind": str(parameter["kind"]), "default": default}
    if wrapped := find_wrapped([parameter]):
        inner = [_describe_parameter(each) for each in wrapped["parameters"]]
        described["wrapped"] = {"parameters": inner, "is_certain": wrapped["is_certain"]}
    return described


def store(session: Session, content: Mapping[str, Any], app_queues: Sequence[str] = ()) -> str:
    """Announce the JSON of an offer, and return its digest."""
    digest = hashlib.sha256(json.dumps([content, app_queues], sort_keys=True).encode()).hexdigest()[:32]
    now = func.statement_timestamp()
    renewal = update(StoredOffer).where(StoredOffer.digest == digest).values(seen_at=now)
    if not db.execute(session, renewal, {}).rowcount:
        addition = insert(StoredOffer).values(digest=digest, content=content, app_queues=app_queues, seen_at=now)
        session.execute(addition.on_conflict_do_nothing())  # an equal worker may be first
    return digest


def load(session: Session, digests: Collection[str]) -> dict[str, Offer]:
    """Return the offers with these digests. An unknown one fits every task."""
    found = {digest: _cached.get(digest, FITTING) for digest in digests}
    unread = [digest for digest, offer in found.items() if offer is FITTING and digest != UNKNOWN]
    if not unread:
        return found
    if len(_cached) > MAX_CACHED:
        _cached.clear()
    for row in session.scalars(select(StoredOffer).where(StoredOffer.digest.in_(unread))):
        offer = Offer.from_json(row.content)
        if row.app_queues:
            former = session.scalars(select(Target.name).where(Target.queue.in_(row.app_queues)))
            offer = replace(offer, former_targets=set(former))
        else:
            _cached[row.digest] = offer
        found[row.digest] = offer
    return found


def of_workers(session: Session) -> dict[str, Offer]:
    """Return the offer of each of Punctual's workers that accepts runs, by its name."""
    # not `db.now`, because a reload passes a session on a plain connection
    workers = _ready_workers(session, session.scalars(select(func.clock_timestamp())).one())
    found = load(session, {_digest_of(worker) for worker in workers})
    return {worker.name: replace(found[_digest_of(worker)], queues=worker.details["queues"]) for worker in workers}


def of_machines(session: Session) -> list[Offer]:
    """Return the recent offers of the joined machines, even of absent ones. A reload renews two at the same time."""
    joined = select(Machine.name).where(~Machine.is_removed)
    query = select(StoredOffer.digest).where(StoredOffer.content["machine"].astext.in_(joined))
    digests = session.scalars(query.order_by(StoredOffer.seen_at.desc()).limit(MAX_CACHED)).all()
    return list(load(session, digests).values())


def by_queue(session: Session, now: datetime) -> dict[str, list[Offer]]:
    """Return the offers of `digests_by_queue`."""
    return load_by_queue(session, digests_by_queue(session, now))


def load_by_queue(session: Session, digests: Mapping[str, Collection[str]]) -> dict[str, list[Offer]]:
    loaded = load(session, {digest for of_queue in digests.values() for digest in of_queue})
    return {queue: [loaded[digest] for digest in sorted(of_queue)] for queue, of_queue in digests.items()}


def digests_by_queue(session: Session, now: datetime) -> dict[str, set[str]]:
    """Return the present offers of each served queue. A queue has none while its workers start or drain."""
    found: dict[str, set[str]] = {queue: set() for queue in nodes.served_queues(session)}
    for worker in _ready_workers(session, now):
        for queue in found.keys() & worker.details.get("queues", ()):
            found[queue].add(_digest_of(worker))
    if app_queues := found.keys() & settings.load().external_queues:
        announced = _digests_of_apps(session, now)
        for queue in app_queues:
            found[queue].update(announced.get(queue, [UNKNOWN]))
    return found


def delete_old(session: Session, now: datetime) -> int:
    """Delete the offers of workers that are long gone, unless they are the last of a queue. Return their number."""
    known = session.scalar(select(Survey.known_offers)) or {}
    in_use = [digest for digests in known.values() for digest in digests]
    old = delete(StoredOffer).where(StoredOffer.seen_at < now - RETENTION, StoredOffer.digest.not_in(in_use))
    return db.execute(session, old, {}).rowcount


def _ready_workers(session: Session, now: datetime) -> list[Node]:
    return [worker for worker in nodes.accepting_workers(session, now) if not worker.details.get("is_starting")]


def _digest_of(worker: Node) -> str:
    return str(worker.details.get("offer") or UNKNOWN)


def _digests_of_apps(session: Session, now: datetime) -> dict[str, list[str]]:
    """Compare the offers with each other instead of the clock, because the reports of all workers may be delayed."""
    query = select(StoredOffer.digest, StoredOffer.app_queues, StoredOffer.seen_at)
    query = query.where(StoredOffer.seen_at > now - 2 * nodes.TARGET_TTL).order_by(StoredOffer.seen_at.desc())
    newest: dict[str, datetime] = {}
    found = defaultdict(list)
    for digest, queues, seen_at in session.execute(query):
        for queue in queues:
            if newest.setdefault(queue, seen_at) - seen_at <= MAX_APP_LAG:
                found[queue].append(digest)
    return found

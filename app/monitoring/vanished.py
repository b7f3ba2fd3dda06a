"""The beats and workers that ended without a notice. `nodes.announce` moves their rows to `vanished_nodes`.

Only the System page shows them. They cause no notification, because spot instances vanish routinely.
"""

from collections.abc import Sequence
from datetime import datetime, timedelta

from sqlalchemy import delete, select, update
from sqlalchemy.orm import Session

from app import db, shards
from app.messages import CALLS_QUEUE
from app.models import Node, VanishedNode
from app.monitoring import nodes

RETENTION = timedelta(days=1)

MAX_LISTED = 50
"""Only the latest ones of each shard are shown, and compared with the live processes."""

_LATEST = select(VanishedNode).order_by(VanishedNode.seen_at.desc(), VanishedNode.name).limit(MAX_LISTED)


def find(session: Session, now: datetime) -> list[VanishedNode]:
    """Return the vanished processes of all shards, latest first."""
    query = _LATEST.where(VanishedNode.seen_at > now - RETENTION)
    by_shard = shards.ask_each(session, lambda each: each.scalars(query).all())
    return sorted((node for of_shard in by_shard for node in of_shard), key=lambda node: node.seen_at, reverse=True)


def delete_replaced(session: Session, now: datetime) -> int:
    """Delete the processes that have returned or have a successor. Return their number."""
    if not db.try_lock(session, db.Lock.VANISHED_NODES):  # two beats could each count the same successor
        return 0
    living = [node for node in session.scalars(select(Node)) if nodes.is_present(node, now)]
    replaced = []
    claims: dict[tuple[str, str], str] = {}
    for gone in session.scalars(_LATEST).all():
        is_replaced = _has_restarted(gone, living) or _claim_new_host(gone, living, claims)
        if is_replaced:
            replaced.append(gone.name)
    if replaced:
        db.execute(session, delete(VanishedNode).where(VanishedNode.name.in_(replaced)), {})
    for kind, host in claims:
        known_hosts = VanishedNode.known_hosts.concat([host])
        db.execute(session, update(VanishedNode).where(VanishedNode.kind == kind).values(known_hosts=known_hosts), {})
    return len(replaced)


def delete_old(session: Session, now: datetime) -> int:
    return db.execute(session, delete(VanishedNode).where(VanishedNode.seen_at < now - RETENTION), {}).rowcount


def _has_restarted(gone: VanishedNode, living: Sequence[Node]) -> bool:
    earliest_start = max(gone.started_at, gone.seen_at - nodes.MAX_OVERLAP)
    for node in living:
        if node.name == gone.name:
            return True
        is_on_same_host = nodes.host(node.name) == nodes.host(gone.name)
        if is_on_same_host and node.started_at > earliest_start and _does_same_work(node, gone):
            return True
    return False


def _claim_new_host(gone: VanishedNode, living: Sequence[Node], claims: dict[tuple[str, str], str]) -> bool:
    """Return whether a new host has taken over. `claims` maps each kind and new host to the one host it replaces."""
    old_host = nodes.host(gone.name)
    for node in living:
        new_host = nodes.host(node.name)
        if new_host in gone.known_hosts or not _does_same_work(node, gone):
            continue
        if claims.setdefault((gone.kind, new_host), old_host) == old_host:
            return True
    return False


def _does_same_work(node: Node, gone: VanishedNode) -> bool:
    queues = set(gone.queues) - {CALLS_QUEUE}
    return node.kind == gone.kind and queues <= set(node.details.get("queues", ()))

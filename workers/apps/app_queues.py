"""Finds the messages that the queue of a connected app has lost, for the runs that its sweep cannot send again.

A message is lost if no worker reports its run after the queue was empty, or after a later marker has arrived.
"""

import json
import logging
from collections.abc import Collection
from datetime import UTC, datetime, timedelta
from typing import Any
from uuid import UUID, uuid4

from sqlalchemy import select
from sqlalchemy.orm import Session

from app import db, messages, settings
from app.broker import celery_app, connections, queue_names
from app.enums import NodeKind
from app.models import Node
from app.monitoring import nodes
from app.runs.apps import resends
from app.runs.attempts import external
from punctual.celery.shared.reports import MARKER_HEADER

Fields = dict[str, Any]

MARKER_INTERVAL = 30.0

MAX_AGE = 20.0
"""Seconds after which an observation no longer counts, because a worker that died may have returned its messages."""

log = logging.getLogger(__name__)


def check(worker: str, heartbeat: Fields, sent_at: datetime | None) -> None:
    """List a worker of an app, and resend the lost runs of its queues. Call it after the heartbeat is recorded.

    The worker's row in `nodes` keeps the observations until its next heartbeat. All times in it are timestamps.
    """
    queues = _external_queues(heartbeat)
    if not queues:
        return
    name = f"{worker} {','.join(queues)}"  # workers on one machine often have the same name
    if heartbeat.get("claims"):
        name += " claims"
    with db.transaction() as session:
        now = db.now(session)
        details = _stored_details(session, name)
        overdue = resends.find_overdue(session, queues)
    details["worker"] = worker
    details["queues"] = queues
    details["release"] = heartbeat.get("release")
    if heartbeat.get("claims"):  # see `app.monitoring.clients`
        details |= {"claims": True, "sends": True}  # beats of 0.9.0 read the second
    if sent_at and heartbeat["queues"]:  # otherwise it may hold messages that it has not seen
        details["reported_at"] = min(sent_at, now).timestamp()
    if sent_at and now - sent_at > external.MAX_REPORT_DELAY:  # see `app.runs.apps.unread_reports`
        details["delayed_at"] = now.timestamp()
    _observe(details, overdue, heartbeat.get("markers", {}), now.timestamp())
    lost = []
    with db.transaction() as session:
        nodes.announce(session, NodeKind.APP, name, timedelta(0), details)
        for queue, (sent_before, seen_at) in details["drained"].items():
            lost.extend(_resend(session, queue, sent_before, seen_at))
    if lost:
        log.warning("a queue of another app has lost %d runs, sending them again", len(lost))
        _forget_unacknowledged(lost, now)


def _external_queues(heartbeat: Fields) -> list[str]:
    """Return the queues of other apps that a worker consumes."""
    names = heartbeat.get("consumes") or heartbeat["queues"]
    consumed = {settings.app_queue(name) for name in names}
    return sorted(consumed.intersection(settings.load().external_queues))


def _stored_details(session: Session, name: str) -> Fields:
    """Return the observations of a worker's last heartbeat."""
    node = session.get(Node, name)
    if node is None:
        return {"reported_at": 0, "marked_at": 0, "drained": {}}
    return dict(node.details)


def _observe(details: Fields, queues: Collection[str], markers: Fields, now: float) -> None:
    """Note for each queue up to when its messages have left it, and when that was seen."""
    drained = {}
    for queue in queues:
        if queue not in details["drained"]:
            continue
        sent_before, seen_at = details["drained"][queue]
        if now - seen_at < MAX_AGE:
            drained[queue] = [sent_before, seen_at]
    details["drained"] = drained
    must_mark = now - details["marked_at"] > MARKER_INTERVAL
    try:
        for queue in set(queues) - drained.keys():
            if not connections.depth(queue):
                drained[queue] = [now, now]
            elif queue in markers:
                drained[queue] = [min(markers[queue], now), now]
            elif must_mark:
                _send_marker(queue, now)
                details["marked_at"] = now
    except Exception as exc:  # noqa: BLE001 - each transport raises other errors
        log.warning("cannot check the queues of another app, retrying with its next heartbeat: %r", exc)


def _send_marker(queue: str, now: float) -> None:
    """Call a task that every Celery app has and that does nothing. Without a priority, it overtakes no run."""
    app = celery_app.celery_app
    message = app.amqp.as_task_v2(str(uuid4()), "celery.accumulate", ignore_result=True)
    headers = message.headers | {MARKER_HEADER: {queue: now}}
    with connections.open_connection() as connection, connections.channel_of(connection) as channel:
        producer = connection.Producer(channel, serializer="json")
        producer.publish(message.body, routing_key=queue_names.on_broker(queue), headers=headers, **message.properties)


def _resend(session: Session, queue: str, sent_before: float, seen_at: float) -> list[UUID]:
    consumers = select(Node.details).where(Node.kind == NodeKind.APP, Node.details["queues"].contains([queue]))
    # a worker may have fetched a message just before the observation, and names it only in a later heartbeat
    reported_by = seen_at + external.MAX_REPORT_DELAY.total_seconds()
    for worker in session.scalars(consumers):
        if worker["reported_at"] < reported_by:
            return []
    return resends.resend_lost(session, queue, datetime.fromtimestamp(sent_before, UTC))


def _forget_unacknowledged(runs: Collection[UUID], now: datetime) -> None:
    """Delete the messages of these runs that a dead worker left on Redis, which would deliver them again in an hour."""
    if celery_app.is_amqp():
        return
    lost = set(runs)
    with connections.open_connection() as connection:
        client = connection.default_channel.client
        for tag, entry in client.hscan_iter("unacked", count=1_000):
            message = json.loads(entry)[0]
            reference = messages.RunReference.read(message["headers"].get(messages.HEADER))
            if not reference or reference.run not in lost:
                continue
            if reference.sent_at is None or reference.sent_at < now:
                client.pipeline().hdel("unacked", tag).zrem("unacked_index", tag).execute()

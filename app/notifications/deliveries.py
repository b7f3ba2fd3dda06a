"""Deliveries: the runs that send one notification to one contact. Their states show the result."""

import secrets
from collections import defaultdict
from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from typing import Any
from uuid import UUID

from sqlalchemy import text
from sqlalchemy.orm import Session

from app.access import actors
from app.messages import CHANNEL, EMAIL, REPORT_PRIORITY, WEBHOOK
from app.models import Incident
from app.runs.retention import SYSTEM_RETENTION

STATES = ("sending", "retrying", "delivered", "failed", "cancelled")

RECENT = timedelta(days=7)
"""Older deliveries are not listed."""

MAX_RECENT = 100
"""Maximum number of deliveries to list for each system task."""

PRIORITY = 9
"""The priority of all notifications except those about ended runs."""

IS_WATCHED = "is_watched"
"""A key in the `notice` of a delivery. If it is true, a failure makes the contact a problem of the system."""

RETRY_GRACE = timedelta(minutes=15)

FAILURE_TTL = timedelta(days=1)
"""Time for which a final failure counts."""

TIME_BASED = 7
"""The version of UUIDs that begin with their time, see RFC 9562."""


@dataclass(frozen=True, kw_only=True)
class Delivery:
    """One notification to one contact."""

    run_id: UUID
    notification: UUID
    type: str
    created_at: datetime
    channel: str | None
    email: str | None
    webhook: str | None
    """See `digest.Audience.webhook`."""
    state: str
    """One of STATES."""
    error: str | None
    finished_at: datetime | None
    task_ids: list[str]
    """The tasks that the notification lists."""

    @property
    def contact(self) -> str:
        if self.webhook:
            return "default webhook" if self.webhook == "default" else f"task webhook {self.webhook[:6]}"
        return self.email or f"channel {self.channel}"

    @property
    def is_failing(self) -> bool:
        return self.state in {"retrying", "failed"}


def new_notification_id(now: datetime) -> UUID:
    """Return an id that contains the time, so that an index finds the runs of the notification."""
    milliseconds = int(now.timestamp() * 1000)
    return UUID(int=milliseconds << 80 | TIME_BASED << 76 | 0b10 << 62 | secrets.randbits(62))


def of_notifications(session: Session, times: Mapping[UUID, datetime]) -> list[Delivery]:
    """Return the deliveries of notifications. The given times are estimates for random ids of earlier releases."""
    if not times:
        return []
    starts = [
        datetime.fromtimestamp((id_.int >> 80) // 1000, UTC) if id_.version == TIME_BASED else estimate
        for id_, estimate in times.items()
    ]
    return _load(session.execute(_OF_NOTIFICATIONS, {"ids": list(map(str, times)), "starts": starts}))


def of_incidents(session: Session, incidents: Iterable[Incident]) -> dict[UUID, list[Delivery]]:
    """Return the deliveries that reported the latest start of each incident, by the id of the incident."""
    listed = list(incidents)
    times = {each.notified_by: each.opened_at for each in listed if each.notified_by}
    by_notification: dict[UUID | None, list[Delivery]] = defaultdict(list)
    for delivery in of_notifications(session, times):
        by_notification[delivery.notification].append(delivery)
    return {each.id: [] if each.awaits_notification else by_notification[each.notified_by] for each in listed}


def recent(session: Session, now: datetime) -> list[Delivery]:
    """Return recent deliveries, newest first. Restricted keys get none, because these name other people's contacts."""
    if not may_see_all(session):
        return []
    return _load(session.execute(_RECENT, {"since": now - RECENT, "limit": MAX_RECENT}))


def may_see_all(session: Session) -> bool:
    """Return whether the actor may see system tasks and their runs."""
    actor = actors.current(session)
    return actor is None or not actor.is_restricted


def failing(session: Session, now: datetime) -> list[Delivery]:
    """Return the last watched delivery of each contact and tasks that has failed finally, or for RETRY_GRACE."""
    times = {"since": now - SYSTEM_RETENTION, "failed_since": now - FAILURE_TTL, "started_before": now - RETRY_GRACE}
    return _load(session.execute(_FAILING, times))


def delivered(session: Session, now: datetime, since: datetime) -> list[Delivery]:
    """Return the last delivery to each contact that has received one since this time."""
    return _load(session.execute(_DELIVERED, {"since": now - SYSTEM_RETENTION, "finished_since": since}))


def _load(rows: Iterable[Any]) -> list[Delivery]:
    return [Delivery(**row._asdict()) for row in rows]


_COLUMNS = """
    runs.id AS run_id,
    CAST(runs.kwargs -> 'notice' ->> 'id' AS uuid) AS notification,
    runs.kwargs -> 'notice' ->> 'type' AS type,
    runs.scheduled_for AS created_at,
    runs.kwargs ->> 'channel' AS channel,
    runs.kwargs ->> 'to' AS email,
    runs.kwargs -> 'notice' ->> 'webhook' AS webhook,
    CASE
        WHEN runs.state = 'succeeded' THEN 'delivered'
        WHEN runs.state = 'failed' THEN 'failed'
        WHEN runs.finished_at IS NOT NULL THEN 'cancelled'
        WHEN runs.state = 'retrying' OR runs.attempt > 1 THEN 'retrying'
        ELSE 'sending'
    END AS state,
    CASE WHEN runs.state <> 'succeeded' THEN runs.error ->> 'message' END AS error,
    runs.finished_at,
    jsonb_path_query_array(runs.kwargs, 'strict $.notice.**.task_id') AS task_ids
"""
# LIKE selects the index of system tasks
_IS_DELIVERY = f"""
    tasks.target LIKE 'punctual.%'
    AND tasks.target IN ('{CHANNEL}', '{EMAIL}', '{WEBHOOK}')
    AND runs.result ->> 'sent' IS DISTINCT FROM 'false'
"""
# OFFSET 0 makes PostgreSQL search each period in the index of the task's runs
_OF_NOTIFICATIONS = text(f"""
    SELECT {_COLUMNS}
    FROM unnest(CAST(:ids AS text[]), CAST(:starts AS timestamptz[])) AS wanted (id, start), tasks, LATERAL (
        SELECT * FROM runs
        WHERE task_id = tasks.id AND scheduled_for BETWEEN wanted.start AND wanted.start + interval '11 minutes'
        OFFSET 0
    ) AS runs
    WHERE {_IS_DELIVERY} AND tasks.priority <> {REPORT_PRIORITY} AND runs.kwargs -> 'notice' ->> 'id' = wanted.id
    ORDER BY channel, email
""")  # noqa: S608 - constants
_RECENT = text(f"""
    SELECT {_COLUMNS}
    FROM tasks, LATERAL (
        SELECT * FROM runs WHERE task_id = tasks.id AND scheduled_for > :since ORDER BY scheduled_for DESC LIMIT :limit
    ) AS runs
    WHERE {_IS_DELIVERY}
    ORDER BY created_at DESC
""")  # noqa: S608 - constants
# Each half of the union has an index.
_FAILING = text(f"""
    SELECT DISTINCT ON (channel, email, webhook, task_ids) {_COLUMNS}
    FROM tasks, LATERAL (
        SELECT * FROM runs
        WHERE task_id = tasks.id AND state = 'failed' AND scheduled_for > :since AND finished_at > :failed_since
        UNION ALL
        SELECT * FROM runs
        WHERE task_id = tasks.id AND finished_at IS NULL AND scheduled_for > :since AND started_at < :started_before
    ) AS runs
    WHERE {_IS_DELIVERY} AND runs.kwargs -> 'notice' ->> '{IS_WATCHED}' = 'true'
    ORDER BY channel, email, webhook, task_ids, runs.finished_at DESC
""")  # noqa: S608 - constants
_DELIVERED = text(f"""
    SELECT DISTINCT ON (channel, email, webhook) {_COLUMNS}
    FROM tasks, LATERAL (SELECT * FROM runs WHERE task_id = tasks.id AND scheduled_for > :since OFFSET 0) AS runs
    WHERE {_IS_DELIVERY} AND runs.state = 'succeeded' AND runs.finished_at > :finished_since
    ORDER BY channel, email, webhook, runs.finished_at DESC
""")  # noqa: S608 - constants

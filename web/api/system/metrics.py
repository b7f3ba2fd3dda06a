"""`GET /metrics`: metrics of this process, and of the whole cluster as read from the databases and the broker."""

from collections.abc import Iterable, Mapping
from datetime import timedelta

import flask
from prometheus_client import Metric
from sqlalchemy import func, select, text
from sqlalchemy.orm import Session

from app import db, errors, forecast, queries, settings
from app.broker import connections
from app.db import run_conditions
from app.dispatch import firing
from app.enums import OPEN, RunState, TaskState
from app.forecast.outlook import SOON_MINUTES
from app.models import Run, Task
from app.monitoring import incidents, nodes
from app.monitoring.statistics import rollups
from app.runs import limits
from app.shards import availability
from app.tasks.system import canary
from app.telemetry import metrics_server
from app.telemetry.metrics_server import gauge
from web.access import auth
from web.blueprint import Blueprint
from web.ttl_cache import Cached

CACHE_TTL = 5.0
"""Seconds for which metrics of the cluster are cached."""

WINDOWS = {
    "5m": timedelta(minutes=5),
    "30m": timedelta(minutes=30),
    "1h": timedelta(hours=1),
    "6h": timedelta(hours=6),
    "3d": timedelta(days=3),
}
"""Windows of the service level objective, for alerts on fast and slow burn rates."""

MAX_QUEUES = 50
"""Maximum number of queues with their own label, because any client can create one. The rest is counted as `other`."""

SENDING_TIME = timedelta(seconds=1)
"""A pending run that was claimed for sending less than this long ago is probably about to leave."""

blp = Blueprint("metrics", "Metrics for Prometheus.", base="")


@blp.view("GET", "/metrics")
@blp.streams("text/plain")
def show() -> flask.Response:
    """Return the metrics of this process and of the cluster."""
    return flask.Response(metrics_server.text(_registry()), content_type=metrics_server.CONTENT_TYPE)


def _read_metrics() -> tuple[Metric, ...]:
    """Collect the metrics of the cluster. If PostgreSQL is down, return only `punctual_up` and those of shards."""
    of_shards = tuple(_shards())
    try:
        with auth.transaction() as session:  # the caller needs no key, so this transaction sees all tasks
            cluster = queries.cluster(session, db.now(session))
            metrics = [*_nodes(cluster), *_due(session, cluster), *_punctuality(session, cluster), *_database(session)]
            metrics += [
                *_canaries(session, cluster),
                *_incidents(session),
                *_limits(session, cluster),
                *_forecast(session),
            ]
    except errors.Unavailable:
        return (gauge("punctual_up", "Whether PostgreSQL is available.", 0), *of_shards)
    metrics += of_shards
    queues = _selected_queues(cluster)
    depths = connections.depths(queue.name for queue in queues)  # after the transaction, because it calls the broker
    return (gauge("punctual_up", "Whether PostgreSQL is available.", 1), *metrics, *_queues(cluster, queues, depths))


_cached_metrics = Cached(compute=_read_metrics, ttl=CACHE_TTL)
_registry = Cached(compute=lambda: metrics_server.registry("web", _cached_metrics), ttl=float("inf"))


def _shards() -> Iterable[Metric]:
    summaries = {str(summary.number): summary for summary in availability.summaries()}
    up = {shard: float(summary.is_available) for shard, summary in summaries.items()}
    workers = {shard: float(summary.workers) for shard, summary in summaries.items() if summary.is_available}
    yield gauge("punctual_shard_up", "Whether the database of a shard is available.", up, "shard")
    yield gauge("punctual_shard_workers", "Workers that are present in a shard.", workers, "shard")


def _nodes(cluster: queries.Cluster) -> Iterable[Metric]:
    beats = [node for node in cluster.beats if nodes.is_present(node, cluster.now)]
    workers = [node for node in cluster.workers if nodes.is_present(node, cluster.now)]
    yield gauge(
        "punctual_nodes", "Beats and workers that are present.", {"beat": len(beats), "worker": len(workers)}, "kind"
    )
    held_buckets = [bucket for node in beats for bucket in node.details["buckets"]]
    holders = {str(bucket): float(held_buckets.count(bucket)) for bucket in range(settings.load().PUNCTUAL_BUCKETS)}
    yield gauge(
        "punctual_bucket_holders",
        "Beats that hold the lease of a bucket: one, or none for a few seconds.",
        holders,
        "bucket",
    )
    oldest = max((nodes.tick_age(node, cluster.now).total_seconds() for node in beats), default=0.0)
    yield gauge(
        "punctual_oldest_tick_seconds",
        "Seconds since the last tick of the beat that has not ticked for the longest time.",
        oldest,
    )
    yield gauge("punctual_tasks_auto_paused", "Tasks that Punctual has paused, at most 100.", len(cluster.paused_tasks))


def _due(session: Session, cluster: queries.Cluster) -> Iterable[Metric]:
    due = func.count().filter(Task.next_run_at <= cluster.now)
    overdue = func.count().filter(Task.next_run_at <= cluster.now - firing.OVERDUE_AFTER)
    tasks = session.execute(
        select(due.label("due"), overdue.label("overdue")).where(
            Task.state == TaskState.ACTIVE, Task.next_run_at <= cluster.now
        )
    ).one()
    yield gauge("punctual_tasks_due", "Active tasks that are due and not fired yet.", tasks.due)
    yield gauge("punctual_tasks_overdue", "Active tasks that have been due for over 3 s.", tasks.overdue)
    # retries, and runs that waited for a limit, were fired long before they are sent
    is_sending = (Run.state == RunState.PENDING) & (
        func.coalesce(Run.published_at, Run.fired_at) > cluster.now - SENDING_TIME
    )
    rows = session.execute(
        select(
            Run.state,
            func.count().label("runs"),
            func.min(Run.fired_at).filter(Run.waits_for.is_(None), ~is_sending).label("since"),
        )
        .where(run_conditions.in_state(*OPEN))
        .group_by(Run.state)
    ).all()
    counts = dict.fromkeys(sorted(OPEN), 0.0) | {row.state: float(row.runs) for row in rows}
    ages = dict.fromkeys(sorted(OPEN), 0.0) | {
        row.state: max(0.0, (cluster.now - row.since).total_seconds()) for row in rows if row.since
    }
    yield gauge("punctual_runs_open", "Unfinished runs.", counts, "state")
    yield gauge(
        "punctual_oldest_run_seconds",
        "Seconds since the oldest unfinished run was fired. Runs that are held or being sent do not count.",
        ages,
        "state",
    )


def _limits(session: Session, cluster: queries.Cluster) -> Iterable[Metric]:
    limits_ = limits.usage(session)
    waiting = {limit.name: float(limit.waiting) for limit in limits_}
    ages = {limit.name: (cluster.now - (limit.waiting_since or cluster.now)).total_seconds() for limit in limits_}
    yield gauge("punctual_limit_waiting_runs", "Runs that wait for a limit.", waiting, "limit")
    yield gauge("punctual_limit_oldest_seconds", "How long the oldest run has waited for a limit.", ages, "limit")


def _punctuality(session: Session, cluster: queries.Cluster) -> Iterable[Metric]:
    punctuality = {name: rollups.punctuality(session, cluster.now, span) for name, span in WINDOWS.items()}
    runs = {name: float(figures.runs) for name, figures in punctuality.items()}
    missed_ratios = {name: 0.0 if figures.share is None else 1 - figures.share for name, figures in punctuality.items()}
    yield gauge("punctual_slo_runs", "Runs that started in this window, or should have.", runs, "window")
    yield gauge(
        "punctual_slo_missed_ratio",
        "Ratio of the runs in this window that did not start within 10 s of their scheduled time.",
        missed_ratios,
        "window",
    )


def _database(session: Session) -> Iterable[Metric]:
    """Count PostgreSQL's connections of all processes. Every database user may see the user of a connection."""
    rows = session.execute(
        text("SELECT usename, count(*) FROM pg_stat_activity WHERE datname = current_database() GROUP BY 1")
    )
    yield gauge(
        "punctual_database_connections",
        "Connections to Punctual's database.",
        {row[0] or "": float(row[1]) for row in rows},
        "user",
    )
    max_connections = session.scalar(text("SELECT current_setting('max_connections')::int")) or 0
    yield gauge(
        "punctual_database_connections_max", "Maximum number of connections that PostgreSQL allows.", max_connections
    )


def _canaries(session: Session, cluster: queries.Cluster) -> Iterable[Metric]:
    by_importance = sorted(canary.statuses(session, cluster.now), key=lambda status: not status.is_silent)
    statuses = by_importance[:MAX_QUEUES]
    silent = {status.queue: float(status.is_silent) for status in statuses}
    yield gauge(
        "punctual_canary_silent", "Whether a queue executes neither its canary nor other runs.", silent, "queue"
    )
    ages = {status.queue: status.age.total_seconds() for status in statuses}
    yield gauge("punctual_canary_age_seconds", "Seconds since the last run of a queue's canary.", ages, "queue")
    duration = {status.queue: status.duration.total_seconds() for status in statuses if status.duration is not None}
    yield gauge(
        "punctual_canary_seconds",
        "Seconds from the scheduled time of the canary's last run to its end.",
        duration,
        "queue",
    )


def _incidents(session: Session) -> Iterable[Metric]:
    kinds = {str(kind): float(count) for kind, count in incidents.open_counts(session).items()}
    yield gauge("punctual_incidents_open", "Open incidents.", kinds, "kind")
    subjects = {str(subject): float(count) for subject, count in incidents.open_system_problems(session).items()}
    yield gauge("punctual_system_problems", "Open incidents about Punctual itself.", subjects, "subject")


def _forecast(session: Session) -> Iterable[Metric]:
    """Return the load of the next 15 minutes, for autoscalers."""
    outlook = forecast.stored(session)
    upcoming = [queue for queue in outlook.queues if not queue.is_external][:MAX_QUEUES] if outlook else []
    runs = {queue.name: sum(queue.due_runs[:SOON_MINUTES]) for queue in upcoming}
    work = {queue.name: sum(queue.work_seconds[:SOON_MINUTES]) for queue in upcoming}
    processes = {queue.name: float(queue.processes_needed) for queue in upcoming if queue.processes_needed is not None}
    yield gauge("punctual_forecast_runs", "Runs that are due in the next 15 minutes.", runs, "queue")
    yield gauge(
        "punctual_forecast_work_seconds", "Expected total duration of the runs of the next 15 minutes.", work, "queue"
    )
    yield gauge(
        "punctual_forecast_processes",
        "Pool processes that are needed to start the runs of the next 15 minutes on time.",
        processes,
        "queue",
    )


def _selected_queues(cluster: queries.Cluster) -> list[queries.Queue]:
    """Return the queues with their own label: first Punctual's own and those with workers, then those with the longest
    wait."""
    by_importance = sorted(
        cluster.queues,
        key=lambda queue: (
            queue.name not in queries.OWN_QUEUES,
            -queue.processes,
            -(queue.oldest or timedelta(0)),
            queue.name,
        ),
    )
    return by_importance[:MAX_QUEUES]


def _queues(
    cluster: queries.Cluster, queues: list[queries.Queue], depths: Mapping[str, int | None]
) -> Iterable[Metric]:
    others = [queue for queue in cluster.queues if queue not in queues]
    waiting = {queue.name: float(queue.waiting) for queue in queues} | {"other": float(sum(q.waiting for q in others))}
    oldest = {queue.name: (queue.oldest or timedelta(0)).total_seconds() for queue in queues}
    # the workers of other apps are unknown, and 0 would raise an alert
    external = settings.load().external_queues
    processes = {queue.name: float(queue.processes) for queue in queues if queue.name not in external}
    messages = {name: float(depth) for name, depth in depths.items() if depth is not None}
    yield gauge("punctual_queue_waiting", "Fired runs that no worker has claimed.", waiting, "queue")
    backlog = {queue.name: float(queue.backlog) for queue in queues}
    yield gauge(
        "punctual_queue_backlog", "Unclaimed runs that wait only for a worker with free capacity.", backlog, "queue"
    )
    async_backlog = {queue.name: float(queue.async_backlog) for queue in queues}
    yield gauge(
        "punctual_queue_async_backlog",
        "The runs of `punctual_queue_backlog` that need no process: HTTP calls, coroutines and threaded functions.",
        async_backlog,
        "queue",
    )
    yield gauge(
        "punctual_queue_oldest_seconds", "Seconds for which the oldest unclaimed run has waited.", oldest, "queue"
    )
    yield gauge("punctual_queue_processes", "Pool processes of the workers that consume a queue.", processes, "queue")
    yield gauge("punctual_queue_messages", "Messages in the broker that no worker has fetched.", messages, "queue")

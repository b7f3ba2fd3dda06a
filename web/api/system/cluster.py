"""`GET /cluster`: beats, workers, queues and problems."""

from collections.abc import Sequence
from datetime import datetime
from typing import Any

from app import db, models, queries
from app.access import actors
from app.broker import connections
from app.monitoring import clocks, nodes, queue_machines
from app.problems import diagnosis
from app.shards import availability
from app.tasks.system import canary
from web.access import auth
from web.blueprint import Blueprint
from web.schemas.system import cluster
from web.shards import bulk as shard_bulk

blp = Blueprint("cluster", "Beats, workers and queues.")


@blp.view("GET", "/cluster")
@blp.response(200, cluster.ClusterSchema)
def show() -> dict[str, Any]:
    """Show beats, workers, queues and problems."""
    with auth.transaction() as session:
        cluster_ = queries.cluster(session, db.now(session))
        found = diagnosis.find(session, cluster_)
        held_for = clocks.remaining_pause(session)
        canaries = {status.queue: status for status in canary.statuses(session, cluster_.now)}
        machines = queue_machines.find(session, cluster_.now)
        actor = actors.current(session)
        if actor and actor.queues is not None:
            machines = {queue: machines.get(queue, []) for queue in actor.queues}
    # after the transaction, because it calls the broker
    depths = connections.depths(queue.name for queue in cluster_.queues)
    found = diagnosis.with_broker(found, depths)
    depths = queries.visible_depths(actor, depths)
    return {
        "beats": [_beat(node, cluster_.now) for node in cluster_.beats],
        "workers": [_node(node, cluster_.now) for node in cluster_.workers],
        "app_workers": [_node(node, cluster_.now) | {"name": node.details["worker"]} for node in cluster_.app_workers],
        "queues": [
            _queue(queue, depths[queue.name], canaries.get(queue.name), machines.get(queue.name, []))
            for queue in cluster_.queues
        ],
        "shards": [summary._asdict() for summary in availability.summaries()],
        "deletions_held_for": round(held_for.total_seconds()),
        "obstacles": found,
        "problems": {
            "paused_tasks": [_task(task) for task in cluster_.paused_tasks],
            "undeclared_queues": _problems(cluster_.beats, "undeclared_queues"),
            "invalid_entries": _problems(cluster_.beats, "invalid_entries"),
        },
    }


@blp.view("POST", "/cluster/confirm-clock")
@blp.response(204)
def confirm_clock() -> None:
    """Confirm PostgreSQL's clock after a jump, so that old rows are deleted again."""
    shard_bulk.in_each(lambda session, _now: clocks.confirm(session))


def _node(node: models.Node, now: datetime) -> dict[str, Any]:
    presence = {"started_at": node.started_at, "seen_at": node.seen_at, "present": nodes.is_present(node, now)}
    return node.details | {"name": node.name} | presence


def _beat(node: models.Node, now: datetime) -> dict[str, Any]:
    return _node(node, now) | {"last_tick_age": round(nodes.tick_age(node, now).total_seconds(), 3)}


def _queue(
    queue: queries.Queue,
    depth: int | None,
    canary_status: canary.CanaryStatus | None,
    machines: Sequence[queue_machines.Machine],
) -> dict[str, Any]:
    return {
        "name": queue.name,
        "depth": depth,
        "waiting": queue.waiting,
        "oldest_age": None if queue.oldest is None else round(queue.oldest.total_seconds(), 3),
        "processes": queue.processes,
        "machines": machines,
        "canary_age": None if canary_status is None else round(canary_status.age.total_seconds(), 3),
    }


def _task(task: models.Task) -> dict[str, Any]:
    return {"id": task.id, "name": task.name, "reason": task.auto_pause_reason, "at": task.updated_at}


def _problems(beats: Sequence[models.Node], kind: str) -> list[dict[str, Any]]:
    return [problem | {"beat": beat.name} for beat in beats for problem in beat.details["problems"][kind]]

"""The cluster page: beats, workers, queues and targets."""

from collections.abc import Mapping, Sequence
from typing import NamedTuple
from urllib.parse import urlsplit

import flask

from app import db, forecast, queries, settings, shards
from app.broker import connections
from app.monitoring import nodes, vanished
from app.problems import diagnosis, kinds
from app.problems.problem import Part, Problem
from app.queries import Cluster
from app.tasks.system import canary
from web.access import auth
from web.ui.filters import count
from web.ui.rendering import blp, page


class Tile(NamedTuple):
    """A part of the system in the summary of the page."""

    name: str
    tone: str
    """`ok`, `warn` or `bad`, or `quiet` if its state is unknown."""
    status: str
    detail: str


@blp.get("/cluster")
def cluster() -> flask.Response:
    """Show the running processes and the length of each queue."""
    with auth.transaction() as session:
        cluster_ = queries.cluster(session, db.now(session))
        canaries = {status.queue: status for status in canary.statuses(session, cluster_.now)}
        draining_runs = queries.draining_runs(session, cluster_.workers)
        targets = queries.targets(session)
        found = diagnosis.find(session, cluster_)
        vanished_nodes = vanished.find(session, cluster_.now)
        outlook = forecast.stored(session)
    depths = connections.depths(queue.name for queue in cluster_.queues)  # after the transaction: it calls the broker
    found = diagnosis.with_broker(found, depths)
    depths = queries.visible_depths(auth.actor(), depths)
    return page(
        "cluster",
        found=found,
        tiles=_tiles(cluster_, depths, found),
        paused_tasks=cluster_.paused_tasks,
        cluster=cluster_,
        vanished_nodes=vanished_nodes,
        draining_runs=draining_runs,
        canaries=canaries,
        outlook=outlook,
        targets=targets,
        depths=depths,
        buckets=settings.load().PUNCTUAL_BUCKETS,
        has_flower=settings.load().PUNCTUAL_SERVER_FLOWER,
        flower=f"{flask.request.scheme}://{urlsplit(flask.request.host_url).hostname}:{settings.load().FLOWER_PORT}/",
    )


def _tiles(cluster_: Cluster, depths: Mapping[str, int | None], found: Sequence[Problem]) -> list[Tile]:
    """Return a tile for each part, with its worst problem. The database and the tasks have one only with a problem."""
    beats = sum(nodes.is_present(node, cluster_.now) for node in cluster_.beats)
    waiting = sum(queue.waiting for queue in cluster_.queues)
    known = [depth for depth in depths.values() if depth is not None]
    working = [
        Tile(Part.BEATS, "ok", f"{beats} running", "Tasks are scheduled"),
        _workers(cluster_),
        Tile(Part.QUEUES, "ok", "Keeping up", f"{count(waiting, 'run')} waiting"),
        Tile(Part.BROKER, "ok", "Connected", count(sum(known), "message") if known else "Delivers the runs"),
        Tile(Part.REDIS, "ok", "In use", "Holds the schedule"),
    ]
    tiles = {tile.name: tile for tile in working}
    if not beats:
        tiles[Part.REDIS] = Tile(Part.REDIS, "quiet", "Unknown", "Only beats report it")
    if any(problem.kind == kinds.COMMITS_STALLED.kind and problem.shard is None for problem in found):
        for part in (Part.BEATS, Part.WORKERS):
            tiles[part] = Tile(part, "quiet", "Unknown", "They cannot report")
    if any(problem.is_outage for problem in found):
        tiles[Part.QUEUES] = tiles[Part.QUEUES]._replace(tone="quiet", status="Waiting")
    for part in Part:
        if own := [problem for problem in found if problem.part == part]:
            tone = "warn" if own[0].is_warning else "bad"
            tiles[part] = Tile(part, tone, own[0].label, count(len(own), "problem"))
    return [*tiles.values(), *_shards(found)]


def _workers(cluster_: Cluster) -> Tile:
    present = [node.details for node in cluster_.workers if nodes.is_present(node, cluster_.now)]
    running = sum(each["running"] + each.get("async_runs", 0) for each in present)
    detail = f"{count(running, 'run')} in progress"
    if draining := sum(bool(each.get("draining")) for each in present):
        detail = f"{draining} draining, {detail}"
    return Tile(Part.WORKERS, "ok", f"{len(present) - draining} running", detail)


def _shards(found: Sequence[Problem]) -> list[Tile]:
    total = shards.count()
    if total == 1:
        return []
    stopped = {problem.shard for problem in found if problem.is_outage and problem.queue is None}
    if not stopped:
        return [Tile("Shards", "ok", f"{total} working", "Each has a beat and a worker")]
    number = total if None in stopped else len(stopped)
    return [Tile("Shards", "bad", f"{number} of {total} stuck", "Their runs wait")]

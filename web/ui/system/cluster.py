"""The cluster page: beats, workers, queues and targets."""

from collections.abc import Mapping, Sequence
from typing import NamedTuple
from urllib.parse import urlsplit

import flask

from app import db, errors, forecast, queries, settings
from app.broker import celery_app
from app.monitoring import nodes
from app.queries import Cluster, Queue
from app.schedules import policies
from app.shards import availability
from app.tasks.system import canary
from app.tasks.system.canary import CanaryStatus
from web.access import auth
from web.ui.filters import count
from web.ui.rendering import blp, page


class Part(NamedTuple):
    """A part of the system in the summary of the page."""

    name: str
    tone: str
    """`ok`, `warn` or `bad`, or `quiet` if its state is unknown."""
    status: str
    detail: str


def queue_problems(
    queues: Sequence[Queue], tests: Sequence[CanaryStatus], served_by_apps: set[str], *, has_beat: bool
) -> dict[str, str]:
    """Return the queues whose runs are not executed, with the reason. Without a beat, no test runs were sent."""
    served = {queue.name for queue in queues if queue.processes} | served_by_apps
    used = {test.queue for test in tests} | {queue.name for queue in queues if queue.waiting}
    problems = {test.queue: "does not execute runs" for test in tests if test.is_silent and has_beat}
    for queue in used - served:
        problems[queue] = "has no worker"
    return dict(sorted(problems.items()))


@blp.get("/cluster")
def cluster() -> flask.Response:
    """Show the running processes and the length of each queue."""
    with auth.transaction() as session:
        cluster_ = queries.cluster(session, db.now(session))
        canaries = {status.queue: status for status in canary.statuses(session, cluster_.now)}
        draining_runs = queries.draining_runs(session, cluster_.workers)
        targets = queries.targets(session)
        only_sweep_fires = nodes.only_sweep_fires(session, cluster_.now)
        served_by_apps = nodes.served_app_queues(session)
        outlook = forecast.stored(session)
    has_beat = any(nodes.is_present(node, cluster_.now) for node in cluster_.beats)
    problems = queue_problems(cluster_.queues, list(canaries.values()), served_by_apps, has_beat=has_beat)
    depths = celery_app.depths(queue.name for queue in cluster_.queues)  # after the transaction: it calls the broker
    return page(
        "cluster",
        parts=[
            _beats(cluster_),
            _workers(cluster_),
            _queues(cluster_, problems),
            _broker(depths),
            _redis(has_beat=has_beat, only_sweep_fires=only_sweep_fires),
            *_shards(),
        ],
        cluster=cluster_,
        draining_runs=draining_runs,
        canaries=canaries,
        queue_problems=problems,
        app_queues=settings.load().external_queues,
        outlook=outlook,
        targets=targets,
        only_sweep_fires=only_sweep_fires,
        depths=depths,
        buckets=settings.load().PUNCTUAL_BUCKETS,
        has_flower=settings.load().PUNCTUAL_SERVER_FLOWER,
        flower=f"{flask.request.scheme}://{urlsplit(flask.request.host_url).hostname}:{settings.load().FLOWER_PORT}/",
    )


def _shards() -> list[Part]:
    summaries = availability.summaries()
    if problems := [summary.problem for summary in summaries if summary.problem]:
        return [Part("Shards", "bad", f"{len(problems)} of {len(summaries)} stuck", problems[0])]
    return [Part("Shards", "ok", f"{len(summaries)} working", "Each has a beat and a worker")] if summaries else []


def _beats(cluster_: Cluster) -> Part:
    present = [node for node in cluster_.beats if nodes.is_present(node, cluster_.now)]
    if not present:
        return Part("Beats", "bad", "None running", "No task starts")
    if lost := len(cluster_.beats) - len(present):
        return Part("Beats", "warn", f"{lost} without contact", f"{len(present)} running")
    return Part("Beats", "ok", f"{len(present)} running", "Tasks are scheduled")


def _workers(cluster_: Cluster) -> Part:
    present = [node.details for node in cluster_.workers if nodes.is_present(node, cluster_.now)]
    if not present:
        return Part("Workers", "bad", "None running", "Runs wait")
    if stalled := sum(bool(each.get("is_stalled")) for each in present):
        return Part("Workers", "bad", f"{stalled} stalled", "Outcomes cannot be recorded")
    if lost := len(cluster_.workers) - len(present):
        return Part("Workers", "warn", f"{lost} without contact", f"{len(present)} running")
    progress = f"{count(sum(each['running'] for each in present), 'run')} in progress"
    draining = sum(bool(each.get("draining")) for each in present)
    if draining == len(present):
        return Part("Workers", "bad", f"{draining} draining", "New runs wait")
    if draining:
        return Part("Workers", "ok", f"{len(present) - draining} running", f"{draining} draining, {progress}")
    return Part("Workers", "ok", f"{len(present)} running", progress)


def _queues(cluster_: Cluster, problems: Mapping[str, str]) -> Part:
    waiting = f"{count(sum(queue.waiting for queue in cluster_.queues), 'run')} waiting"
    if problems:
        return Part("Queues", "bad", f"{len(problems)} stuck", waiting)
    if behind := sum(queue.oldest > policies.START_TOLERANCE for queue in cluster_.queues if queue.oldest):
        return Part("Queues", "warn", f"{behind} behind", waiting)
    return Part("Queues", "ok", "Keeping up", waiting)


def _broker(depths: Mapping[str, int | None]) -> Part:
    known = [depth for depth in depths.values() if depth is not None]
    try:
        if not known:  # a queue that does not exist has no depth either
            celery_app.ping()
    except errors.Unavailable:
        return Part("Broker", "bad", "Unavailable", "Check BROKER_URL")
    return Part("Broker", "ok", "Connected", count(sum(known), "message"))


def _redis(*, has_beat: bool, only_sweep_fires: bool) -> Part:
    if not has_beat:
        return Part("Redis", "quiet", "Unknown", "Only beats report it")
    if only_sweep_fires:
        return Part("Redis", "warn", "Not in use", "Runs start 3 s late")
    return Part("Redis", "ok", "In use", "Holds the schedule")

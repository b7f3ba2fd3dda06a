"""`GET /healthz` and `GET /readyz`, for load balancers and monitoring."""

from collections.abc import Callable, Collection
from concurrent.futures import ThreadPoolExecutor
from typing import Any, TypeVar

from sqlalchemy.orm import Session

from app import db, errors, shards
from app.broker import celery_app
from app.db import schema
from app.monitoring import nodes
from app.redis import clients
from app.shards import availability, sessions
from app.tasks import canary
from web.blueprint import Blueprint
from web.schemas import common
from web.ttl_cache import Cached

Result = TypeVar("Result")


def _ping_any_shard() -> None:
    """Raise Unavailable if no shard answers. Otherwise a load balancer must keep this process, for those that do."""
    if not shards.are_used():
        db.ping()
    elif len(availability.find_unavailable()) == shards.count():
        raise errors.Unavailable


SERVICES: dict[str, Callable[[], object]] = {
    "database": _ping_any_shard,
    "redis": clients.ping,
    "broker": celery_app.ping,
}

CACHE_TTL = 1.0
"""Seconds for which results are cached."""

blp = Blueprint("health", "Health checks.", base="")


@blp.view("GET", "/healthz")
@blp.response(200, common.HealthSchema)
def process() -> dict[str, str]:
    """Report that this process answers, whatever the state of the databases and the broker."""
    return {"status": "ok"}


@blp.view("GET", "/readyz")
@blp.arguments(common.ReadinessQuerySchema, location="query")
@blp.response(200, common.ReadinessSchema)
@blp.error_responses(503)
def stores(query: dict[str, Any]) -> dict[str, Any]:
    """Report whether the databases and the broker answer, and the schema matches its revision.

    With `deep`, also check the canary of every queue, that the beats hold buckets, and that workers record outcomes.
    """
    checked = [query["store"]] if "store" in query else list(SERVICES)
    failed = [store for store in unavailable() if store in checked]
    if failed:
        does_not_answer = {store: ["Does not answer."] for store in failed}
        raise errors.Unavailable(f"Unavailable: {', '.join(failed)}.", errors=does_not_answer)
    if "store" not in query and (down := availability.find_unavailable() if shards.are_used() else []):
        raise errors.Unavailable(
            "Unavailable: database.", errors={"database": [f"Shard {shard} does not answer." for shard in down]}
        )
    if "database" in checked and (problem := schema_problem()):
        raise errors.Unavailable(
            "The schema of the database does not fit this release.", errors={"database": [problem]}
        )
    if query["deep"] and only_sweep_fires():
        raise errors.Unavailable("No beat holds a bucket, so runs start 3 s late. Check REDIS_URL and the beats' logs.")
    if query["deep"] and (count := stalled_workers()):
        raise errors.Unavailable(f"The recording of outcomes has stalled in {count} of the workers. Check their logs.")
    ready: dict[str, Any] = {"status": "ready", "stores": dict.fromkeys(checked, "ready")}
    return ready | {"canaries": _canaries()} if query["deep"] else ready


def _canaries() -> int:
    """Return the number of queues with a canary. Raise Unavailable if one is silent, or if there is none.

    The error names no queue, because the caller needs no key.
    """
    by_shard = canaries()
    if not all(by_shard):
        where = f" in shard {by_shard.index([])}" if shards.are_used() else ""
        raise errors.Unavailable(f"No queue has a canary{where}.")
    statuses = [status for of_shard in by_shard for status in of_shard]
    silent = [status for status in statuses if status.is_silent]
    if silent:
        raise errors.Unavailable(f"The canary is silent on {len(silent)} of {len(statuses)} queues. See GET /cluster.")
    return len(statuses)


def _find_unavailable() -> tuple[str, ...]:
    """Return the databases and brokers that do not answer."""
    # in parallel, so that a health check does not wait for three timeouts
    with ThreadPoolExecutor(len(SERVICES)) as pool:
        results = pool.map(is_available, SERVICES.values())
        return tuple(service for service, is_available_ in zip(SERVICES, results, strict=True) if not is_available_)


def _find_schema_problem() -> str | None:
    down = availability.find_unavailable() if shards.are_used() else []
    problems = _in_each(lambda session: schema.problem(session.connection().exec_driver_sql), left_out=down)
    return next(filter(None, problems), None)


def _find_canaries() -> list[list[canary.CanaryStatus]]:
    return _in_each(lambda session: canary.statuses(session, db.now(session)))


def _find_only_sweep_fires() -> bool:
    return any(_in_each(lambda session: nodes.only_sweep_fires(session, db.now(session))))


def _count_stalled_workers() -> int:
    return sum(_in_each(lambda session: nodes.count_stalled(session, db.now(session))))


def _in_each(check: Callable[[Session], Result], left_out: Collection[int] = ()) -> list[Result]:
    """Check each shard by itself, because a healthy one could hide another. It sees all tasks, as it has no actor."""
    results = []
    for shard in range(shards.count()):
        if shard not in left_out:
            with sessions.transaction(shard) as session:
                results.append(check(session))
    return results


def is_available(ping: Callable[[], None]) -> bool:
    """Whether a ping succeeds."""
    try:
        ping()
    except errors.Unavailable:
        return False
    return True


unavailable = Cached(compute=_find_unavailable, ttl=CACHE_TTL)
schema_problem = Cached(compute=_find_schema_problem, ttl=CACHE_TTL)
only_sweep_fires = Cached(compute=_find_only_sweep_fires, ttl=CACHE_TTL)
stalled_workers = Cached(compute=_count_stalled_workers, ttl=CACHE_TTL)
canaries = Cached(compute=_find_canaries, ttl=CACHE_TTL)

"""`GET /healthz` and `GET /readyz`, for load balancers and monitoring."""

from collections.abc import Callable, Collection, Sequence
from concurrent.futures import ThreadPoolExecutor
from functools import cache, partial
from typing import Any, NamedTuple, TypeVar

from sqlalchemy.orm import Session

from app import db, errors, shards
from app.broker import connections
from app.enums import NodeKind
from app.models import Node
from app.monitoring import database_outages, nodes, readiness
from app.problems.kinds import COMMITS_STALLED
from app.redis import clients
from app.shards import availability, sessions
from app.tasks.system import canary
from web.blueprint import Blueprint
from web.schemas import common
from web.ttl_cache import Cached

Result = TypeVar("Result")


SERVICES: dict[str, Callable[[], object]] = {"database": db.ping, "redis": clients.ping, "broker": connections.ping}


class Outages(NamedTuple):
    """The services and shards that do not answer."""

    services: Collection[str]
    """The database is among them only if no shard answers, because a load balancer must otherwise keep this process."""
    shards: Collection[int]


CACHE_TTL = 1.0
"""Seconds for which results are cached."""

blp = Blueprint("health", "Health checks.", base="")


@blp.view("GET", "/healthz")
@blp.response(200, common.HealthSchema)
def process() -> dict[str, str]:
    """Report that this process is alive, whatever the state of the databases and the broker."""
    return {"status": "ok"}


@blp.view("GET", "/readyz")
@blp.arguments(common.ReadinessQuerySchema, location="query")
@blp.response(200, common.ReadinessSchema)
@blp.error_responses(503)
def stores(query: dict[str, Any]) -> dict[str, Any]:
    """Report whether the databases and the broker respond, the schema fits, and the database user has its rights.

    With `deep`, also check the canary of every queue, that commits succeed, that the beats hold buckets, and that
    workers record outcomes.
    """
    if query["process"]:
        _require_ready_process()
        checked = ["database"]
    else:
        checked = _require_stores(query.get("store"))
    ready: dict[str, Any] = {"status": "ready", "stores": dict.fromkeys(checked, "ready")}
    if query["deep"]:
        _require_beats_and_workers()
        ready["canaries"] = _canaries()
    return ready


@cache
def own_readiness() -> readiness.Readiness:
    """Return the readiness of this web. gunicorn's parent creates it, so that all its processes share it."""
    return readiness.Readiness("web")


def _require_ready_process() -> None:
    problems = process_problems()
    if problems:
        raise errors.Unavailable(f"Not ready: {', '.join(problems)}.", errors=problems)


def _require_stores(store: str | None) -> list[str]:
    """Check one store or all of them, and return their names."""
    checked = [store] if store else list(SERVICES)
    outages = unavailable()
    _require_services(checked, outages)
    if not store:
        _require_all_shards(outages)
    if "database" in checked:
        _require_schema()
    return checked


def _require_services(checked: Sequence[str], outages: Outages) -> None:
    failed = [store for store in checked if store in outages.services]
    if failed:
        does_not_answer = {store: ["Does not answer."] for store in failed}
        raise errors.Unavailable(f"Unavailable: {', '.join(failed)}.", errors=does_not_answer)


def _require_all_shards(outages: Outages) -> None:
    if outages.shards:
        facts = [f"Shard {shard} does not answer." for shard in outages.shards]
        raise errors.Unavailable("Unavailable: database.", errors={"database": facts})


def _require_schema() -> None:
    problem = schema_problem()
    if problem:
        message = "The schema or the rights of the database do not fit this release."
        raise errors.Unavailable(message, errors={"database": [problem]})


def _require_beats_and_workers() -> None:
    if are_commits_stalled():
        raise errors.Unavailable(COMMITS_STALLED.text)
    if only_sweep_fires():
        raise errors.Unavailable("No beat holds a bucket, so runs start 3 s late. Check REDIS_URL and the beats' logs.")
    count = stalled_workers()
    if count:
        raise errors.Unavailable(f"The recording of outcomes has stalled in {count} of the workers. Check their logs.")


def _canaries() -> int:
    """Return the number of queues with a canary. Raise Unavailable if one is silent, or if there is none.

    The error names no queue, because the caller needs no key.
    """
    by_shard = canaries()
    if not any(by_shard):
        raise errors.Unavailable("No queue has a canary.")
    statuses = []
    for shard, of_shard in enumerate(by_shard):
        if not of_shard:
            raise errors.Unavailable(f"No queue has a canary in shard {shard}.")
        statuses.extend(of_shard)
    silent = [status for status in statuses if status.is_silent]
    if silent:
        raise errors.Unavailable(f"The canary is silent on {len(silent)} of {len(statuses)} queues. See GET /cluster.")
    return len(statuses)


def _find_unavailable() -> Outages:
    by_service = {}
    by_shard = {}
    # in parallel, so that a health check does not wait for one timeout after the other
    with ThreadPoolExecutor(len(SERVICES) + shards.count()) as pool:
        for name, ping in SERVICES.items():
            if name != "database":
                by_service[name] = pool.submit(is_available, ping)
        for shard in range(shards.count()):
            ping_shard = partial(availability.attempt, shard, SERVICES["database"])
            by_shard[shard] = pool.submit(is_available, ping_shard)
    failed_shards = [shard for shard, answer in by_shard.items() if not answer.result()]
    failed_services = [name for name, answer in by_service.items() if not answer.result()]
    if len(failed_shards) == len(by_shard):
        failed_services.append("database")
    return Outages(failed_services, failed_shards)


def _find_schema_problem() -> str | None:
    down = unavailable().shards
    problems = _in_each(partial(readiness.database_problem, process="web"), left_out=down)
    for problem in problems:
        if problem:
            return problem
    return None


def _find_canaries() -> list[list[canary.CanaryStatus]]:
    return _in_each(lambda session: canary.statuses(session, db.now(session)))


def _find_only_sweep_fires() -> bool:
    return any(nodes.only_sweep_fires(beats) for beats in _present(NodeKind.BEAT))


def _count_stalled_workers() -> int:
    return sum(nodes.count_stalled(workers) for workers in _present(NodeKind.WORKER))


def _present(kind: NodeKind) -> list[list[Node]]:
    return _in_each(lambda session: nodes.present(session, kind, db.now(session)))


def _in_each(check: Callable[[Session], Result], left_out: Collection[int] = ()) -> list[Result]:
    """Check each shard by itself, because a healthy one could hide another. It sees all tasks, as it has no actor."""
    results = []
    for shard in range(shards.count()):
        if shard in left_out:
            continue
        with sessions.transaction(shard) as session:
            results.append(check(session))
    return results


def is_available(ping: Callable[[], object]) -> bool:
    """Whether a ping succeeds."""
    try:
        ping()
    except errors.Unavailable:
        return False
    return True


unavailable = Cached(compute=_find_unavailable, ttl=CACHE_TTL)
process_problems = Cached(compute=lambda: own_readiness().problems(), ttl=CACHE_TTL)
schema_problem = Cached(compute=_find_schema_problem, ttl=CACHE_TTL)
are_commits_stalled = Cached(compute=lambda: any(_in_each(database_outages.is_stalled)), ttl=CACHE_TTL)
only_sweep_fires = Cached(compute=_find_only_sweep_fires, ttl=CACHE_TTL)
stalled_workers = Cached(compute=_count_stalled_workers, ttl=CACHE_TTL)
canaries = Cached(compute=_find_canaries, ttl=CACHE_TTL)

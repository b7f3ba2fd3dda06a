"""Changes by filter, in one transaction per shard. With one database, each function is just that transaction."""

from collections import defaultdict
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import replace
from datetime import datetime
from functools import partial
from typing import Any, TypeVar
from uuid import UUID

from sqlalchemy.orm import Session

from app import db, errors, shards
from app.bulk_runs import cancellations, retries
from app.shards import availability
from app.tasks import bulk
from web import auth
from web.shards import routes

Result = TypeVar("Result")
Step = Callable[[Session, datetime], Result]
RunsResult = TypeVar("RunsResult", retries.RetryResult, cancellations.CancelResult)

INTERRUPTED = "The request was interrupted, and may have changed some shards. Repeat it for the rest."


def in_each(step: Step[Result]) -> list[Result]:
    """Call `step` in each shard, and return its results."""
    with in_steps():
        return [in_one(shard, step) for shard in range(shards.count())]


def in_one(shard: int, step: Step[Result]) -> Result:
    with routes.in_shard(shard), auth.bulk_transaction() as session:
        return step(session, db.now(session))


@contextmanager
def in_steps() -> Iterator[None]:
    """Surround the transactions of one change. Raise Unavailable before the first if a shard does not answer."""
    if not shards.others():  # there is only one transaction
        yield
        return
    if availability.find_unavailable():
        raise errors.Unavailable
    try:
        yield
    except errors.Unavailable as exc:
        raise errors.Unavailable(INTERRUPTED) from exc


def change_tasks(step: Step[bulk.BulkResult], *, is_dry: bool = False) -> bulk.BulkResult:
    """Pause or resume tasks."""
    if is_dry:
        return in_one(routes.EVERYWHERE, step)
    results = in_each(step)
    return bulk.BulkResult(tasks=sum(each.tasks for each in results), more=any(each.more for each in results))


def change_runs(step: Step[RunsResult], *, is_dry: bool = False) -> RunsResult:
    """Retry or cancel runs."""
    if is_dry:
        return in_one(routes.EVERYWHERE, step)
    results = in_each(step)
    return replace(results[0], runs=sum(each.runs for each in results), more=any(each.more for each in results))


def retry_runs(*, per_second: float | None = None, dry_run: bool = False, **options: Any) -> retries.RetryResult:
    """Retry runs. Each shard gets its share of the rate."""
    share = per_second and per_second / shards.count()
    return change_runs(partial(retries.retry, per_second=share, dry_run=dry_run, **options), is_dry=dry_run)


def delete_tasks(filters: Mapping[str, Any], *, is_dry: bool = False) -> bulk.BulkResult:
    """Delete tasks. In shards, followers are deleted first, because their predecessors may be in another one."""
    if is_dry or not shards.others():
        return in_one(routes.EVERYWHERE, partial(bulk.delete, filters=filters, dry_run=is_dry))
    in_one(routes.EVERYWHERE, partial(bulk.delete, filters=filters, dry_run=True))  # refuses if a follower would stay
    return delete_unfollowed(filters)


def delete_unfollowed(filters: Mapping[str, Any]) -> bulk.BulkResult:
    """Delete the matching tasks that have no followers, and then the tasks whose last followers these were."""
    deleted = 0
    with in_steps():
        while task_ids := _find_unfollowed(filters, bulk.MAX_BULK - deleted):
            by_shard = defaultdict(list)
            for task_id in task_ids:
                by_shard[shards.of_task(task_id)].append(task_id)
            for shard, ids in by_shard.items():
                deleted += in_one(shard, partial(bulk.delete, filters={**filters, "ids": ids})).tasks
        return bulk.BulkResult(tasks=deleted, more=bool(_find_unfollowed(filters, 1)))


def _find_unfollowed(filters: Mapping[str, Any], limit: int) -> list[UUID]:
    return in_one(routes.EVERYWHERE, lambda session, _now: bulk.find_unfollowed(session, filters, limit))

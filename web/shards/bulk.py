"""Changes by filter, in one transaction per shard. With one database, each function is just that transaction."""

from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import replace
from datetime import datetime
from functools import partial
from itertools import groupby
from typing import Any, TypeVar
from uuid import UUID

from sqlalchemy import select
from sqlalchemy.orm import Session

from app import db, errors, shards
from app.models import Task
from app.shards import availability
from app.tasks.actions import bulk, bulk_cancellations, bulk_retries
from app.tasks.timing import chains
from web.access import auth, routes

Result = TypeVar("Result")
Step = Callable[[Session, datetime], Result]
RunsResult = TypeVar("RunsResult", bulk_retries.RetryResult, bulk_cancellations.CancelResult)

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
    return _unite(in_each(step))


def _unite(results: list[bulk.BulkResult]) -> bulk.BulkResult:
    return bulk.BulkResult(
        tasks=sum(each.tasks for each in results),
        more=any(each.more for each in results),
        warnings=[warning for each in results for warning in each.warnings],
    )


def change_runs(step: Step[RunsResult], *, is_dry: bool = False) -> RunsResult:
    """Retry or cancel runs."""
    if is_dry:
        return in_one(routes.EVERYWHERE, step)
    results = in_each(step)
    united: dict[str, Any] = {"runs": sum(each.runs for each in results), "more": any(each.more for each in results)}
    if isinstance(results[0], bulk_retries.RetryResult):
        united["warnings"] = list(dict.fromkeys(text for each in results for text in getattr(each, "warnings", ())))
    return replace(results[0], **united)


def retry_runs(*, per_second: float | None = None, dry_run: bool = False, **options: Any) -> bulk_retries.RetryResult:
    """Retry runs. Each shard gets its share of the rate."""
    share = per_second and per_second / shards.count()
    return change_runs(partial(bulk_retries.retry, per_second=share, dry_run=dry_run, **options), is_dry=dry_run)


def delete_tasks(filters: Mapping[str, Any], *, is_dry: bool = False) -> bulk.BulkResult:
    """Delete tasks. In shards, followers are deleted first, because their predecessors may be in another one."""
    if is_dry or not shards.others():
        return in_one(routes.EVERYWHERE, partial(bulk.delete, filters=filters, dry_run=is_dry))
    in_one(routes.EVERYWHERE, partial(bulk.delete, filters=filters, dry_run=True))  # refuses if a follower would stay
    results = []
    with in_steps():
        task_ids = in_one(routes.EVERYWHERE, partial(_find_deletable, filters))
        for shard, ids in groupby(task_ids[: bulk.MAX_BULK], shards.of_task):
            results.append(in_one(shard, partial(bulk.delete, filters={**filters, "ids": list(ids)})))
    return replace(_unite(results), more=len(task_ids) > bulk.MAX_BULK)


def _find_deletable(filters: Mapping[str, Any], session: Session, _now: datetime) -> list[UUID]:
    """Return the tasks in an order for their deletion. Those without followers are by shard, to save transactions."""
    task_ids = bulk.find_deletable(session, filters, bulk.MAX_BULK + 1)
    followed = set(session.scalars(select(Task.id).where(Task.id.in_(task_ids), chains.has_followers())))
    unfollowed = sorted((task_id for task_id in task_ids if task_id not in followed), key=shards.of_task)
    return [*unfollowed, *(task_id for task_id in task_ids if task_id in followed)]

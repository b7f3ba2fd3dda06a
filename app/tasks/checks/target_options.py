"""Warnings about a task that allows less time or fewer attempts than its target declares.

The task decides, so a function with `time_limit=7200` would otherwise be stopped after 300 s without a hint.
"""

from collections.abc import Iterable, Iterator, Mapping
from datetime import timedelta
from typing import NamedTuple

from sqlalchemy.orm import Session

from app import shards
from app.json_values import seconds_number


class Options(NamedTuple):
    """The options of a target, or None for those that it does not declare."""

    time_limit: int | None = None
    max_attempts: int | None = None


def read(session: Session, targets: Iterable[str]) -> Mapping[str, Options]:
    """Return the options of each of these targets. A target that no worker has announced has none."""
    options = dict.fromkeys(targets, Options())
    rows = shards.find_targets(session, options).values()
    return options | {row.name: Options(row.own_time_limit, row.own_max_attempts) for row in rows}


def warnings(target: str, options: Options, timeout: timedelta, max_attempts: int) -> Iterator[str]:
    """Yield a sentence for each option that the task cuts short."""
    if options.time_limit and options.time_limit > timeout.total_seconds():
        yield (
            f"{target} has a longer time limit, but the task's timeout stops it after {seconds_number(timeout)} s."
            f" Set timeout to {options.time_limit}."
        )
    if options.max_attempts and options.max_attempts > max_attempts:
        yield (
            f"{target} declares more retries than the task allows, because retry.max_attempts is {max_attempts}."
            f" Set it to {options.max_attempts}, which retries after any exception."
        )

"""Warnings about a task that allows less time or fewer attempts than its target declares.

The task decides, so a function with `time_limit=7200` would otherwise be stopped after 300 s without a hint.
"""

from collections.abc import Iterator
from datetime import timedelta
from typing import Any, NamedTuple

from app.json_values import seconds_number
from app.messages import HTTP_REQUEST
from app.models import Task
from punctual import _time_limits

DEFAULT_TASK_TIMEOUT = 300

TIMEOUT_POSITION = 6
"""The index of `timeout` among the arguments of `http.request`."""


class Options(NamedTuple):
    """The options of a target, or None for those that it does not declare."""

    time_limit: int | None = None
    max_attempts: int | None = None


def read(target: Any) -> Options:
    """Return the options in the row of a target. A target that no worker has announced has no row."""
    return Options(target.own_time_limit, target.own_max_attempts) if target else Options()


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


def request_warnings(task: Task) -> Iterator[str]:
    """Yield a sentence if only one of the two timeouts of a URL call was raised."""
    if task.target != HTTP_REQUEST:
        return
    given = task.kwargs.get("timeout", dict(enumerate(task.args)).get(TIMEOUT_POSITION))
    of_task = seconds_number(task.timeout)
    of_request: float = _time_limits.REQUEST_TIMEOUT
    margin: float = _time_limits.MARGIN
    if isinstance(given, int | float):
        of_request = given
        margin = max(given, _time_limits.REQUEST_TIMEOUT)  # the author knows both timeouts, and may leave room
        if given > of_task:
            yield f"The request may take {given:g} s, but the task's timeout stops it after {of_task} s. Raise timeout."
    if of_task != DEFAULT_TASK_TIMEOUT and of_task > of_request + margin:
        yield (
            f"The task's timeout is {of_task} s, but the request fails after {of_request:g} s."
            " To wait longer, set timeout in kwargs too."
        )

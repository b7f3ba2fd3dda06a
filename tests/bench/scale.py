"""The size of the work: full, or tiny to check that a benchmark still runs.

The names of figures always state the full size, so that a tiny run can compare them with the saved names. The
nightly workflow makes such a run, so a new benchmark must take its sizes from here.
"""

import os

VARIABLE = "BENCH_TINY"
"""Carries the choice to child processes. It must be set before a benchmark is imported."""

TINY_COUNT = 50
"""Tasks or calls of a tiny run. This is one call for each host of the receiver."""

TINY_SECONDS = 2

TINY_TIMEOUT = 180.0
"""Seconds that a tiny run waits at least for any state, because a slow machine is no broken benchmark."""


def make_tiny() -> None:
    os.environ[VARIABLE] = "1"


def is_tiny() -> bool:
    return bool(os.environ.get(VARIABLE))


def pick(full: int, *, tiny: int) -> int:
    if is_tiny():
        return min(full, tiny)
    return full


def count(full: int) -> int:
    return pick(full, tiny=TINY_COUNT)


def seconds(full: int) -> int:
    return pick(full, tiny=TINY_SECONDS)


def timeout(full: float) -> float:
    if is_tiny():
        return max(full, TINY_TIMEOUT)
    return full

"""Back-off: the wait doubles up to a limit, and jitter chooses a random part of it."""

from datetime import timedelta

import pytest
from hypothesis import given
from hypothesis import strategies as st

from app.runs import backoff

FIVE = timedelta(seconds=5)
LIMIT = timedelta(minutes=10)


@pytest.mark.parametrize(("attempt", "seconds"), [(1, 5), (2, 10), (3, 20), (7, 320), (8, 600), (10_000, 600)])
def test_each_failure_doubles_the_wait_up_to_the_limit(attempt, seconds):
    wait = backoff.delay(attempt, backoff=FIVE, backoff_max=LIMIT, jitter=False, random_factor=0.5)
    assert wait == timedelta(seconds=seconds)


@given(attempt=st.integers(1, 10_000), draw=st.floats(0, 1, exclude_max=True))
def test_jitter_multiplies_the_wait_by_the_random_factor(attempt, draw):
    full_wait = backoff.delay(attempt, backoff=FIVE, backoff_max=LIMIT, jitter=False, random_factor=0)
    wait = backoff.delay(attempt, backoff=FIVE, backoff_max=LIMIT, jitter=True, random_factor=draw)
    assert timedelta(0) <= wait <= full_wait
    assert abs(wait - full_wait * draw) <= timedelta(microseconds=1)


def test_without_backoff_there_is_no_wait():
    assert backoff.delay(9, backoff=timedelta(0), backoff_max=LIMIT, jitter=True, random_factor=0.9) == timedelta(0)

"""How many due tasks a beat fires together, and what it does after each batch."""

from datetime import UTC, datetime, timedelta
from math import inf

import pytest

from beat.pacing import (
    INITIAL_SIZE,
    MAX_REST,
    MAX_SIZE,
    MIN_SIZE,
    RETRY_DELAY,
    Action,
    BatchSizer,
    Decision,
    after_batch,
    extend_rest,
    when_idle,
)

NOW = datetime(2026, 11, 24, tzinfo=UTC)
LATER = NOW + timedelta(hours=1)


def size_after(*batches):
    """Return the next size after some batches, each given as the used share of its size and its duration in seconds."""
    sizer = BatchSizer()
    for share, seconds in batches:
        sizer.record(int(sizer.next() * share), seconds)
    return sizer.next()


def test_a_burst_begins_with_the_initial_size():
    assert size_after() == INITIAL_SIZE


def test_the_size_doubles_after_quick_full_batches_up_to_the_maximum():
    assert size_after((1, 0.1)) == 2000
    assert size_after(*[(1, 0.1)] * 5) == MAX_SIZE


def test_a_batch_that_was_mostly_empty_does_not_change_the_size():
    assert size_after((0.5, 0.01)) == INITIAL_SIZE


def test_the_size_grows_only_if_a_batch_of_twice_the_size_would_be_quick_enough():
    assert size_after((1, 0.24)) == 2000
    assert size_after((1, 0.26)) == INITIAL_SIZE


def test_the_size_is_halved_after_a_large_batch_that_took_over_half_a_second():
    assert size_after((1, 0.1), (1, 0.1), (1, 0.6)) == 2000


def test_the_initial_size_is_halved_only_after_a_batch_that_took_over_two_seconds():
    assert size_after((1, 1.9)) == INITIAL_SIZE
    assert size_after((1, 2.1)) == 500


def test_slow_batches_reduce_the_size_down_to_the_minimum():
    assert size_after(*[(1, 5.0)] * 5) == MIN_SIZE


def test_after_a_failed_batch_the_size_starts_again_at_the_minimum():
    sizer = BatchSizer()
    sizer.next()  # `record` is not called, because firing raised an exception
    assert sizer.next() == MIN_SIZE
    sizer.record(MIN_SIZE, 0.6)
    assert sizer.next() == 2 * MIN_SIZE


def test_the_next_burst_begins_with_the_initial_size_again():
    assert size_after((1, 5.0), (0, 0.0)) == INITIAL_SIZE


@pytest.mark.parametrize("next_run_at", [LATER, None])
def test_during_a_burst_the_next_batch_is_fired_immediately(next_run_at):
    assert after_batch(100, [next_run_at] * 100, 0.1, NOW) == Decision(Action.FIRE_MORE, 0.0)


def test_after_a_few_tasks_a_beat_rests_for_half_the_time_that_they_took():
    assert after_batch(3, [LATER] * 3, 0.02, NOW) == Decision(Action.REST, 0.01)
    assert after_batch(3, [LATER] * 3, 2.0, NOW) == Decision(Action.REST, MAX_REST)


def test_a_task_that_another_transaction_had_locked_is_tried_again_soon():
    assert after_batch(100, [LATER] * 99, 0.1, NOW) == Decision(Action.RETRY, RETRY_DELAY)


def test_a_slot_that_is_not_due_yet_by_the_clock_of_postgresql_is_tried_again_soon():
    assert after_batch(2, [LATER, NOW], 0.1, NOW) == Decision(Action.RETRY, RETRY_DELAY)


def test_an_idle_beat_waits_for_the_next_entry():
    assert when_idle(NOW + timedelta(seconds=7), NOW) == Decision(Action.WAIT, 7.0)
    assert when_idle(None, NOW) == Decision(Action.WAIT, inf)


@pytest.mark.parametrize(
    ("action", "seconds", "expected"),
    [
        (Action.REST, [None, 7, 3], Decision(Action.WAIT, 3)),
        (Action.REST, [None], Decision(Action.WAIT, inf)),
        (Action.REST, [7, 0.01], Decision(Action.REST, 0.02)),
        (Action.RETRY, [7], Decision(Action.RETRY, 0.02)),
        (Action.FIRE_MORE, [7], Decision(Action.FIRE_MORE, 0.02)),
    ],
)
def test_only_a_rest_lasts_until_the_next_slot(action, seconds, expected):
    slots = [each and NOW + timedelta(seconds=each) for each in seconds]
    assert extend_rest(Decision(action, 0.02), slots, NOW) == expected

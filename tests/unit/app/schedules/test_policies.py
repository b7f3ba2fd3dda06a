"""What happens to due slots: catch-up, `max_runs` and overlap policies."""

from datetime import UTC, datetime, timedelta

import pytest

from app.enums import Catchup, Overlap
from app.schedules import policies
from app.schedules.policies import DueSlot, SlotDecision, apply_catchup, apply_max_runs, apply_overlap

NOW = datetime(2026, 11, 21, 12, 0, tzinfo=UTC)


def ago(*seconds: float) -> list[datetime]:
    return [NOW - timedelta(seconds=s) for s in seconds]


@pytest.mark.parametrize("policy", list(Catchup))
def test_slots_that_can_still_start_on_time_are_fired_under_every_policy(policy):
    assert apply_catchup(ago(10, 5, 0), NOW, policy) == [DueSlot(slot=slot) for slot in ago(10, 5, 0)]


@pytest.mark.parametrize("policy", list(Catchup))
def test_without_due_slots_nothing_is_recorded(policy):
    assert apply_catchup([], NOW, policy) == []


def test_latest_fires_the_newest_missed_slot_and_counts_the_others():
    assert apply_catchup(ago(25, 20, 15, 10, 5), NOW, Catchup.LATEST) == [
        DueSlot(slot=ago(15)[0], missed=2),
        *(DueSlot(slot=slot) for slot in ago(10, 5)),
    ]


def test_latest_fires_a_single_missed_slot():
    assert apply_catchup(ago(86_400), NOW, Catchup.LATEST) == [DueSlot(slot=ago(86_400)[0])]


def test_all_fires_each_missed_slot():
    assert apply_catchup(ago(25, 20, 5), NOW, Catchup.ALL) == [
        *(DueSlot(slot=slot, must_run=True) for slot in ago(25, 20)),
        DueSlot(slot=ago(5)[0]),
    ]


def test_none_records_each_missed_slot_as_skipped():
    assert apply_catchup(ago(25, 20, 5), NOW, Catchup.NONE) == [
        *(DueSlot(slot=slot, skipped=True) for slot in ago(25, 20)),
        DueSlot(slot=ago(5)[0]),
    ]


@pytest.mark.parametrize("policy", [Catchup.ALL, Catchup.NONE])
def test_if_too_many_slots_were_missed_the_oldest_recorded_one_counts_the_earlier_ones(policy):
    slots = ago(*range(policies.MAX_CATCHUP + 60, 10, -1))
    due = apply_catchup(slots, NOW, policy)
    assert len(due) == policies.MAX_CATCHUP
    assert due[0].missed == len(slots) - policies.MAX_CATCHUP
    assert all(d.skipped == (policy == Catchup.NONE) for d in due)
    assert sum(d.missed + 1 for d in due) == len(slots)


RUN, HOLD, SKIP, MISS = SlotDecision.RUN, SlotDecision.HOLD, SlotDecision.SKIP, SlotDecision.MISS


def test_slots_after_the_last_of_max_runs_are_omitted():
    assert apply_max_runs([RUN, HOLD, RUN], 2) == [RUN, HOLD]
    assert apply_max_runs([RUN, SKIP], 1) == [RUN]
    assert apply_max_runs([RUN, RUN], 5) == [RUN, RUN]
    assert apply_max_runs([RUN, RUN], 0) == []


def test_skipped_slots_do_not_count_toward_max_runs():
    assert apply_max_runs([MISS, SKIP, RUN, RUN], 1) == [MISS, SKIP, RUN]


@pytest.mark.parametrize(
    ("policy", "nothing_open", "one_open", "one_open_and_one_held"),
    [
        (Overlap.ALLOW, [RUN, RUN, RUN], [RUN, RUN, RUN], [RUN, RUN, RUN]),
        (Overlap.SKIP, [RUN, SKIP, SKIP], [SKIP, SKIP, SKIP], [SKIP, SKIP, SKIP]),
        (Overlap.QUEUE, [RUN, HOLD, SKIP], [HOLD, SKIP, SKIP], [SKIP, SKIP, SKIP]),
        (Overlap.CANCEL, [SKIP, SKIP, RUN], [SKIP, SKIP, HOLD], [SKIP, SKIP, HOLD]),
    ],
)
def test_decisions_for_three_slots_that_are_due_at_the_same_time(policy, nothing_open, one_open, one_open_and_one_held):
    due = [DueSlot(slot=slot) for slot in ago(3, 2, 1)]
    assert apply_overlap(due, policy, is_open=False, has_held=False) == nothing_open
    assert apply_overlap(due, policy, is_open=True, has_held=False) == one_open
    assert apply_overlap(due, policy, is_open=True, has_held=True) == one_open_and_one_held


@pytest.mark.parametrize("policy", list(Overlap))
def test_a_missed_slot_does_not_block_later_slots(policy):
    due = [DueSlot(slot=ago(3)[0], skipped=True), DueSlot(slot=ago(1)[0]), DueSlot(slot=ago(0)[0], skipped=True)]
    assert apply_overlap(due, policy, is_open=False, has_held=False) == [MISS, RUN, MISS]


@pytest.mark.parametrize(
    ("policy", "decisions"),
    [
        (Overlap.ALLOW, [RUN, RUN, RUN]),
        (Overlap.SKIP, [RUN, HOLD, SKIP]),
        (Overlap.QUEUE, [RUN, HOLD, SKIP]),
        (Overlap.CANCEL, [SKIP, SKIP, RUN]),
    ],
)
def test_missed_slots_that_must_run_wait_for_each_other(policy, decisions):
    due = [*(DueSlot(slot=slot, must_run=True) for slot in ago(30, 20)), DueSlot(slot=ago(1)[0])]
    assert apply_overlap(due, policy, is_open=False, has_held=False) == decisions

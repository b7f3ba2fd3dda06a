"""When a chore runs next."""

from uuid import uuid4

import pytest

from app import clock
from app.dispatch import firing
from beat.chores.repairs import SWEEP_LIMIT, Repairs
from beat.chores.turns import Chore, TurnResult
from beat.chores.upkeep import Chores


@pytest.fixture
def now(monkeypatch):
    """A clock that only the test moves."""
    moment = [100.0]
    monkeypatch.setattr(clock, "monotonic", lambda: moment[0])
    return moment


@pytest.mark.parametrize(
    ("share", "more", "next_at"), [(1.0, True, 102.0), (1.0, False, 107.0), (0.1, True, 120.0), (0.1, False, 107.0)]
)
def test_a_chore_with_a_max_share_pauses_although_more_work_is_left(now, share, more, next_at):
    def work():
        now[0] += 2
        return TurnResult(1, more=more)

    chore = Chore(name="work", interval=5, step=work, max_share=share)
    Chores(None, TurnResult).turn(chore)
    assert chore.next_at == pytest.approx(next_at)


@pytest.mark.parametrize("buckets", [set(), {3}])
def test_the_overdue_sweep_fires_large_batches_only_if_its_beat_holds_no_bucket(monkeypatch, buckets):
    def fire(_publish, _overdue, limit):
        return firing.FiringResult(runs=[], next_run_at={uuid4(): None for _ in range(limit)})

    monkeypatch.setattr(firing, "fire_overdue", fire)

    class Publisher:
        publish = None

    turn_result = Repairs(Publisher(), lambda: buckets).fire_overdue()
    assert turn_result == (TurnResult(SWEEP_LIMIT, more=False) if buckets else TurnResult(firing.BATCH, more=True))


@pytest.mark.parametrize(("seconds", "work", "pause"), [(59, 0, 5), (61, 0, 15), (61, 1, 5)])
def test_a_chore_that_has_done_nothing_for_a_minute_uses_its_idle_interval(now, seconds, work, pause):
    chore = Chore(name="work", interval=5, idle_interval=15, step=lambda: TurnResult(work), worked_at=now[0] - seconds)
    Chores(None, TurnResult).turn(chore)
    assert chore.next_at == pytest.approx(now[0] + pause)


@pytest.mark.parametrize(("interval", "next_at"), [(5, 105), (1, 101), (0.5, 100.5), (0.25, 100.5)])
def test_chores_that_began_at_different_times_get_their_next_turns_together(now, interval, next_at):
    chore = Chore(name="work", interval=interval, step=TurnResult)
    thread = Chores(None, TurnResult)
    for now[0] in (100.3, 100.4):
        thread.turn(chore)
        assert chore.next_at == next_at

"""Hundreds of beats and thousands of buckets with a simulated clock. The code of the leases is real. Redis is a model,
and connections are slow, lose requests and answers, or deliver them late.
"""

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from beat import leases
from beat.leases import Leases
from simulator.system import SETTLED, TICK, System
from simulator.world import World


def make_system(seed, buckets, kind=Leases):
    return System(World(seed), buckets, kind)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("seed", "buckets", "beats", "seconds"),
    [
        pytest.param(1, 2048, 150, 6, marks=pytest.mark.large),
        *((seed, 256, 40, 30) for seed in range(2, 6)),
        (6, 40, 60, 60),
        (7, 16, 5, 300),
    ],
)
def test_no_bucket_ever_has_two_beats_and_each_has_one_after_the_faults_end(seed, buckets, beats, seconds):
    system = make_system(seed, buckets)
    system.join(beats)
    system.disturb(seconds, most=beats)
    system.settle()
    assert system.is_settled()
    assert system.violations == []


@pytest.mark.slow
@settings(max_examples=40)
@given(seed=st.integers(0, 2**32), buckets=st.integers(1, 64), beats=st.integers(1, 20))
def test_the_same_holds_for_any_number_of_buckets_and_beats(seed, buckets, beats):
    system = make_system(seed, buckets)
    system.join(beats)
    system.disturb(10, most=beats)
    system.settle()
    assert system.is_settled()
    assert system.violations == []


def settled_system(seed, buckets, beats):
    system = make_system(seed, buckets)
    system.join(beats)
    system.time_to_settle()
    return system


SIZES = [(1, 16, 2), (2, 16, 3), (3, 7, 10), (4, 256, 40), (5, 1024, 100)]


@pytest.mark.parametrize(("seed", "buckets", "beats"), SIZES)
def test_a_new_beat_gets_its_share_in_time_and_no_other_bucket_moves(seed, buckets, beats):
    system = settled_system(seed, buckets, beats)
    before = system.shares()
    joined = system.join(max(1, beats // 3))
    system.run(SETTLED)
    after = system.shares()
    assert system.is_settled()
    assert all(after[beat] <= before[beat] for beat in before)
    assert sum(len(after[beat]) for beat in joined) >= len(joined) * (buckets // len(after))
    assert system.violations == []


@pytest.mark.parametrize(("leaves", "within"), [("kill", SETTLED), ("stop", 1.5)])
@pytest.mark.parametrize(("seed", "buckets", "beats"), SIZES)
def test_the_buckets_of_a_beat_that_ends_are_taken_over_in_time_and_no_other_bucket_moves(
    seed, buckets, beats, leaves, within
):
    system = settled_system(seed, buckets, beats)
    for beat in system.alive[: max(1, beats // 3)]:
        getattr(beat, leaves)()
    before = {beat: own_buckets for beat, own_buckets in system.shares().items() if not beat.stopping}
    system.run(within)
    after = system.shares()
    assert system.is_settled()
    assert all(before[beat] <= after[beat] for beat in after)
    assert system.violations == []


@pytest.mark.parametrize(("seed", "buckets", "beats"), SIZES)
def test_no_bucket_moves_while_beats_are_paused_for_less_than_the_duration_of_a_lease(seed, buckets, beats):
    system = settled_system(seed, buckets, beats)
    before = {beat: set(beat.leases.expiries) for beat in system.alive}
    for _ in range(10):
        system.world.random.choice(system.alive).pause(system.world.random.uniform(0.5, leases.TTL - TICK - 0.1))
        system.run(leases.TTL)
    assert {beat: set(beat.leases.expiries) for beat in system.alive} == before


class LateExpiry(Leases):
    """Computes the end of a lease from the time of the answer instead of the time of the request."""

    def renew(self):
        super().renew()
        self.expiries = dict.fromkeys(self.expiries, self.monotonic() + leases.TTL)


def test_the_simulation_finds_leases_that_are_counted_from_the_answer():
    system = make_system(1, 64, LateExpiry)
    system.join(10)
    system.disturb(60, most=10)
    assert system.violations


def test_the_simulation_finds_a_negative_safety_margin(monkeypatch):
    monkeypatch.setattr(leases, "SAFETY_MARGIN", -1.0)
    system = make_system(1, 64)
    system.join(10)
    system.disturb(60, most=10)
    assert system.violations


def test_the_simulation_finds_unfair_shares(monkeypatch):
    monkeypatch.setattr(leases, "_fair_share", lambda buckets, live, _name: -(-buckets // len(live)))
    system = make_system(1, 16)
    system.join(3)
    system.run(60)
    assert not system.is_settled()

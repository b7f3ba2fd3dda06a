"""Leases of buckets, with the real scripts on a real Redis and a clock that the tests control."""

import random
import time

import pytest
from support import leaders

from app.telemetry import metrics
from beat import leases, redbeat_entries
from beat.leases import Leases
from simulator.redis_model import RedisModel

pytestmark = pytest.mark.real_clock

BUCKETS = 16


class Clock:
    def __init__(self):
        self.time = 1000.0

    def __call__(self):
        return self.time


@pytest.fixture
def clock():
    return Clock()


@pytest.fixture
def beats(redis_client, clock):
    return lambda count: [Leases(redis_client, BUCKETS, clock) for _ in range(count)]


def settle(*all_leases, rounds=3):
    for _ in range(rounds):
        for one in all_leases:
            one.renew()


def expire(redis_client, bucket):
    """Delete a lease as if its TTL had passed."""
    redis_client.delete(redbeat_entries.lock_key(bucket))


def test_a_single_beat_holds_all_buckets(beats):
    [beat] = beats(1)
    settle(beat)
    assert beat.held_buckets() == set(range(BUCKETS))


@pytest.mark.parametrize("count", [2, 3, 5, 20])
def test_several_beats_have_equal_shares_and_no_bucket_has_two_beats(beats, count):
    several = beats(count)
    settle(*several, rounds=5)
    shares = [one.held_buckets() for one in several]
    assert sorted(bucket for one in shares for bucket in one) == list(range(BUCKETS))
    assert max(map(len, shares)) - min(map(len, shares)) <= 1


def test_a_new_beat_gets_its_share_immediately(beats):
    first, second = beats(2)
    settle(first)
    second.renew()
    first.renew()  # learns about the second beat and releases its surplus
    second.renew()
    assert (len(first.held_buckets()), len(second.held_buckets())) == (8, 8)


def test_drill_and_benchmarks_count_a_beat_once_that_has_acquired_twice(beats, redis_client):
    first, second = beats(2)
    settle(first, second)
    expire(redis_client, min(first.held_buckets()))
    assert not leaders.share_buckets(redis_client, buckets=BUCKETS, beats=2)
    settle(first)
    assert len(set(first.tokens.values())) == 2
    assert leaders.share_buckets(redis_client, buckets=BUCKETS, beats=2)
    assert not leaders.share_buckets(redis_client, buckets=BUCKETS, beats=3)


def test_metrics_count_acquired_and_released_leases(beats):
    counters = [metrics.LEASES.labels(move) for move in ("acquired", "released")]
    before = [counter._value.get() for counter in counters]
    [beat] = beats(1)
    settle(beat)
    beat.release()
    assert [counter._value.get() for counter in counters] == [number + BUCKETS for number in before]


def test_a_clean_stop_releases_all_leases(beats):
    first, second = beats(2)
    settle(first, second)
    first.release()
    second.renew()
    assert first.held_buckets() == set()
    assert second.held_buckets() == set(range(BUCKETS))


def test_a_lease_is_not_used_in_its_last_second(beats, clock):
    [beat] = beats(1)
    beat.renew()
    clock.time += leases.TTL - leases.SAFETY_MARGIN
    assert beat.held_buckets() == set()


def test_a_beat_that_was_paused_for_longer_than_its_leases_holds_none(beats, redis_client, clock):
    paused, other = beats(2)
    settle(paused)
    for bucket in range(BUCKETS):
        expire(redis_client, bucket)
    clock.time += leases.TTL + 1
    assert paused.held_buckets() == set()
    other.renew()
    paused.renew()
    assert not paused.held_buckets() & other.held_buckets()


def test_a_lock_of_another_beat_is_neither_renewed_nor_released(beats, redis_client):
    owner, other = beats(2)
    owner.renew()
    redis_client.set(redbeat_entries.lock_key(3), other.name, px=4000)
    owner.renew()
    assert 3 not in owner.held_buckets()
    owner.release()
    assert redis_client.get(redbeat_entries.lock_key(3)) == other.name


def test_after_redis_was_emptied_no_beat_uses_its_old_leases(beats, redis_client):
    first, second = beats(2)
    settle(first, second)
    redis_client.flushdb()
    first.renew()
    second.renew()
    assert not first.held_buckets() & second.held_buckets()
    settle(first, second)
    assert len(first.held_buckets() | second.held_buckets()) == BUCKETS


def test_suspended_leases_that_have_not_expired_are_used_again_immediately(beats):
    [beat] = beats(1)
    beat.renew()
    beat.suspend()
    assert beat.held_buckets() == set()
    beat.renew()
    assert beat.held_buckets() == set(range(BUCKETS))


def test_a_lease_expires_in_redis(beats, redis_client):
    [beat] = beats(1)
    beat.renew()
    assert 0 < redis_client.pttl(redbeat_entries.lock_key(0)) <= leases.TTL * 1000


def test_the_number_of_round_trips_does_not_grow_with_the_number_of_buckets(redis_client, clock):
    def trips(buckets):
        beat = Leases(redis_client, buckets, clock)
        beat.renew()
        before = redis_client.info("stats")["total_reads_processed"]
        beat.renew()
        after = redis_client.info("stats")["total_reads_processed"]
        beat.release()
        return after - before

    # The server may read a long request in two or three parts, but not in one per bucket.
    assert trips(64) <= trips(4) + 3


def test_a_delayed_release_does_not_release_a_lease_that_was_acquired_again(beats, redis_client):
    owner, other = beats(2)
    owner.renew()
    old_token = owner.tokens[3]
    other.renew()
    owner.renew()
    other.release()
    owner.renew()
    requeued = [bucket for bucket in owner.held_buckets() if owner.tokens[bucket] != old_token]
    assert requeued
    keys = [leases.BEATS_KEY, *map(redbeat_entries.lock_key, requeued)]
    redis_client.register_script(leases.RELEASE)(keys=keys, args=["", *[old_token] * len(requeued)])
    assert all(redis_client.get(redbeat_entries.lock_key(bucket)) == owner.tokens[bucket] for bucket in requeued)


def test_a_beat_can_acquire_its_own_lease_again_if_the_answer_was_lost(beats, redis_client):
    [beat] = beats(1)
    beat.renew()
    beat.expiries.clear()  # as if the answer to the acquisition had been lost
    beat.tokens.clear()
    beat.renew()
    assert beat.held_buckets() == set(range(BUCKETS))


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(3))
def test_the_redis_model_of_the_simulation_gives_the_same_answers_as_redis(redis_client, seed):
    """Send the same random calls to both, with keys that expire.
    If a call took so long that a key may or may not have expired, both are emptied and the call does not count."""
    chance = random.Random(seed)
    model = RedisModel(time.monotonic)
    keys = [redbeat_entries.lock_key(bucket) for bucket in range(5)]
    compared = ends = 0
    while compared < 150:
        source, used_keys, args = some_call(chance, keys)
        if chance.random() < 0.1:
            time.sleep(0.06)
        started = time.monotonic()
        while any(abs(started - end) < 0.01 for end in expiry_times(model)):
            time.sleep(0.002)
            started = time.monotonic()
        before = len(model.strings)
        expected = model.execute(source, used_keys, args)
        answer = redis_client.register_script(source)(keys=used_keys, args=args)
        tokens_in_redis = redis_client.mget(keys)
        tokens_in_model = [model.get(key) for key in keys]
        if time.monotonic() - started > 0.008:
            redis_client.flushdb()
            model = RedisModel(time.monotonic)
            continue
        assert unordered(answer) == unordered(expected)
        assert tokens_in_redis == tokens_in_model
        ends += before > sum(value is not None for value in tokens_in_redis)
        compared += 1
    assert ends, "nothing ran out"


def some_call(chance, keys):
    """Return a random call of one of the scripts: its source, keys and arguments."""
    chosen = chance.sample(keys, chance.randint(0, len(keys)))
    tokens = [f"{chance.choice(['a', 'b', 'ab'])}:{chance.randint(1, 2)}" for _ in chosen]
    name, ttl = chance.choice(["a", "b", "ab"]), chance.choice([80, 60_000])
    return chance.choice(
        [
            (leases.RENEW, [leases.BEATS_KEY, *chosen], [name, ttl, chance.choice([40, 60_000]), *tokens]),
            (leases.ACQUIRE, chosen, [name, ttl, chance.randint(0, 3), f"{name}:{chance.randint(1, 2)}"]),
            (leases.RELEASE, [leases.BEATS_KEY, *chosen], [chance.choice(["", name]), *tokens]),
        ]
    )


def expiry_times(model):
    """Return the times at which keys of the model expire."""
    return [until / 1000 for _, until in model.strings.values()] + [at / 1000 + 0.04 for at in model.scores.values()]


def unordered(answer):
    """Sort beats, because the two clocks may disagree about the order of beats within a millisecond."""
    match answer:
        case [[*beats], renewed]:
            return [sorted(beats), renewed]
    return answer

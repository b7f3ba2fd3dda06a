"""When a beat wakes up, and how much it asks Redis and PostgreSQL then. The waits only move the clock."""

from datetime import timedelta
from unittest import mock

import pytest
from sqlalchemy import select

from app import clock, db, settings
from app.dispatch import wakeup
from app.models import Run
from app.tasks import lifecycle
from beat import leases
from beat.main import celery_app
from beat.scheduler import PunctualScheduler

pytestmark = pytest.mark.usefixtures("database")


@pytest.fixture
def start(redis_client, postbox, still_clock, monkeypatch):
    """Return a function that creates a beat without threads, which no wake-up reaches."""
    started = []

    def wait(until):
        still_clock.advance(max(0, until - clock.monotonic()) + 0.001)
        return False

    def call(name="beat"):
        beat = PunctualScheduler(celery_app, lazy=True)
        client = beat.entries.client
        beat.create_parts(client, leases.Leases(client, beat.leases.buckets, clock.monotonic, name), postbox)
        monkeypatch.setattr(beat, "_wait_for_wakeup", wait)
        started.append(beat)
        return beat

    yield call
    for beat in started:
        beat.entries.client.close()


def tick_for(beat, seconds):
    """Return the number of ticks, and that of the commands for Redis."""
    end, ticks = clock.monotonic() + seconds, 0
    client = beat.entries.client
    with mock.patch.object(client, "execute_command", wraps=client.execute_command) as commands:
        while clock.monotonic() < end:
            beat.tick()
            ticks += 1
    return ticks, commands.call_count


def share_buckets(*beats):
    for _ in range(2):
        for beat in beats:
            beat.leases.renew()


def test_an_idle_beat_beside_another_one_wakes_up_once_a_second(start):
    beat = start()
    share_buckets(beat, start("other"))
    tick_for(beat, 2)
    assert tick_for(beat, 10) == (10, 30)


def test_a_single_run_needs_one_tick_and_two_commands_and_is_on_time(start, fields):
    beat = start()
    with db.transaction() as session:
        now = db.now(session)
        for number in range(10):
            anchor = now + timedelta(seconds=2.05 + number / 10)
            schedule = {"type": "interval", "every": 1, "anchor": anchor.isoformat()}
            lifecycle.create(session, now, fields(schedule=schedule, overlap="allow"))
    tick_for(beat, 3)
    ticks, commands = tick_for(beat, 4)
    assert ticks <= 40 + 5
    assert commands <= 2 * 40 + 3 * 5
    with db.transaction() as session:
        delays = session.scalars(select(Run.fired_at - Run.scheduled_for)).all()
    assert len(delays) >= 49
    assert max(delays) < timedelta(seconds=0.09)


def test_a_beat_that_waits_for_buckets_asks_four_times_a_second(start):
    first, second = start("first"), start("second")
    first.tick()
    assert tick_for(second, 1)[0] == 4
    first.tick()
    second.tick()
    assert len(second.leases.held_buckets()) == settings.load().PUNCTUAL_BUCKETS // 2
    assert tick_for(second, 1)[0] == 1


def test_a_beat_that_stops_wakes_the_other_one(start, redis_client):
    stopping, other = start("stopping"), start("other")
    share_buckets(stopping, other)
    with redis_client.pubsub() as subscription:
        subscription.subscribe(wakeup.CHANNEL)
        assert subscription.get_message(timeout=60)["type"] == "subscribe"
        stopping.hand_over()
        woken = wakeup.Wakeup.decode(subscription.get_message(timeout=60)["data"])
    assert woken.bucket in other.leases.held_buckets()
    other.tick()
    assert len(other.leases.held_buckets()) == other.leases.buckets

"""An overdue backup of the service is a problem of the system. Judged at the receiver."""

import json

import pytest
from support import system_problems as states

thorough = pytest.mark.thorough


@pytest.fixture
def system_settings(sink):
    return {"PUNCTUAL_NOTIFY_WEBHOOK": sink.url}


def headlines(system, sink, after):
    system.advance(after)
    system.run_for(24, step=3)
    return [json.loads(body)["text"].splitlines()[0] for *_, body in sink.posts]


def test_a_backup_is_overdue_after_26_hours_until_the_next_one(system, sink):
    with states.watched_backups(system) as folder:
        states.write_backup(folder, hours_ago=23)
        assert headlines(system, sink, after=2 * 3600) == []
        assert headlines(system, sink, after=3600) == ["punctual.backup has a problem"]
        assert "journalctl -u punctual-backup" in sink.posts[0][2].decode()
        states.write_backup(folder, hours_ago=0)
        assert headlines(system, sink, after=60)[1:] == ["punctual.backup recovered"]


@thorough
@pytest.mark.parametrize(("timer", "alerts"), [("active", 1), ("failed", 1), ("inactive", 0)])
def test_only_a_timer_that_was_turned_off_excuses_a_missing_backup(system, sink, timer, alerts):
    with states.watched_backups(system, timer):
        assert len(headlines(system, sink, after=2 * 3600)) == alerts


@thorough
def test_each_shard_needs_its_backup(system, sink):
    with states.watched_backups(system) as folder:
        (folder / "shard-0.tar.gz").touch()
        (folder / "shard-1").mkdir()
        states.write_backup(folder, hours_ago=0)
        states.write_backup(folder / "shard-1", hours_ago=48)
        assert headlines(system, sink, after=2 * 3600) == ["punctual.backup has a problem"]
        assert "shard-1" in sink.posts[0][2].decode()


@thorough
def test_a_start_leaves_the_timer_an_hour_but_ends_no_incident(system, sink):
    with states.watched_backups(system) as folder:
        states.write_backup(folder, hours_ago=100)
        assert headlines(system, sink, after=3000) == []
        assert len(headlines(system, sink, after=700)) == 1
        system.beat.stop()
        system.beat.start()
        assert len(headlines(system, sink, after=60)) == 1


@thorough
def test_a_server_without_the_service_expects_no_backup(system, sink):
    assert headlines(system, sink, after=3 * 86_400) == []

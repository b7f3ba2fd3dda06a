"""Jumps of PostgreSQL's clock: what Punctual stops until the clock is right or confirmed, and what continues.

These tests replace the functions `now`, `clock_timestamp` and `statement_timestamp` of the database.
"""

from datetime import timedelta

import pytest
from sqlalchemy import select, text
from support.migrations import convert_old_rows

from app import clock, db, errors
from app.dispatch import firing
from app.enums import NodeKind
from app.models import Incident, Run, Task
from app.monitoring import clocks, nodes
from app.telemetry import metrics
from beat.chores import upkeep
from beat.chores.contact import DatabaseContact
from beat.routines import retention

YEAR = timedelta(days=400)


@pytest.fixture
def jump(set_clock):
    """Return a function that moves PostgreSQL's clock forward."""
    return lambda ahead: set_clock(f"{{now}} + interval '{ahead.total_seconds()} s'")


def announce(ahead, name="celerybeat-b@h"):
    """Announce another beat, whose clock differs from PostgreSQL's by `ahead`."""
    details = {"role": "standby", "buckets": [], "last_tick_age": 0, "clock_ahead": ahead.total_seconds()}
    details["problems"] = {"undeclared_queues": [], "invalid_entries": []}
    with db.statement() as session:
        nodes.announce(session, NodeKind.BEAT, name, timedelta(0), details)


def publish(batch):
    return list(batch)


def count_runs():
    with db.transaction() as session:
        return len(session.scalars(select(Run.id)).all())


def test_no_task_is_fired_while_the_clock_of_postgresql_disagrees_with_every_beat(create, jump):
    task = create(schedule={"type": "once", "at": (clock.now() + timedelta(days=30)).isoformat()})
    jump(YEAR)
    announce(YEAR)
    for fire in (lambda: firing.fire(publish, [task.id]), lambda: firing.fire_overdue(publish, firing.OVERDUE_AFTER)):
        with pytest.raises(errors.WrongClock, match="is 400 days, 0:00:00 ahead of that of every beat"):
            fire()
    assert count_runs() == 0
    # this beat agrees with PostgreSQL, so the clock of the first beat is wrong
    announce(timedelta(seconds=1), "celerybeat-c@h")
    assert firing.fire(publish, [task.id]).runs
    assert count_runs() == 1


def test_a_wrong_clock_causes_an_incident_until_it_is_right_again(database, jump):
    assert upkeep.watch_clock().work == 0
    jump(YEAR)
    assert [upkeep.watch_clock().work for _ in range(2)] == [1, 0]
    with db.transaction() as session:
        [incident] = session.scalars(select(Incident)).all()
        assert (incident.task_name, incident.kind, incident.closed_at) == ("punctual.clock", "paused", None)
        assert "No task fires until they agree" in incident.note
    jump(timedelta(0))
    assert upkeep.watch_clock().work == 1
    with db.transaction() as session:
        assert session.scalars(select(Incident.due_resolution)).all() == ["recovered"]
        assert session.scalars(select(Task)).all() == []


def clock_notes():
    upkeep.watch_clock()
    with db.transaction() as session:
        return session.scalars(select(Incident.note).where(Incident.due_resolution.is_(None))).all()


@pytest.mark.parametrize(
    ("minutes", "is_noticed"),
    [
        ({"a@one": 0, "b@two": 5, "c@three": 5}, True),
        ({"a@one": 0, "b@one": 0, "c@two": -5, "d@three": -5}, True),
        ({"a@one": 0, "b@two": 0, "c@three": 5}, False),
        ({"a@one": 0, "b@two": 5}, False),
        ({"a@one": 0, "b@two": 5, "c@two": 5}, False),
        ({"a@one": 0, "b@two": 5, "c@three": -5}, False),
    ],
)
def test_postgresql_is_blamed_only_if_most_machines_agree_on_another_time(browser, minutes, is_noticed):
    for name, ahead in minutes.items():
        announce(timedelta(minutes=ahead), name)
    assert bool(clock_notes()) == is_noticed
    assert ("differs from that of most machines" in browser.get("/cluster").text) == is_noticed


@pytest.mark.parametrize("change", ["UPDATE incidents SET note = 'Reworded.'", "UPDATE incidents SET subject = NULL"])
def test_the_restart_of_a_beat_does_not_close_the_incident_of_a_disputed_clock(database, change):
    for name, minutes in {"a@one": 0, "b@two": 5, "c@three": 5}.items():
        announce(timedelta(minutes=minutes), name)
    [note] = clock_notes()
    assert "0:05:00 ahead of that of most machines" in note
    with db.transaction() as session:
        session.execute(text(change))
    convert_old_rows()
    with db.transaction() as session:
        assert session.scalars(select(Incident.subject)).all() == ["disputed_clock"]
        nodes.remove(session, "c@three")
    assert len(clock_notes()) == 1
    announce(timedelta(0), "b@two")
    assert clock_notes() == []


def test_tasks_that_fired_while_all_clocks_were_ahead_continue_when_they_are_right(create, jump):
    task = create(schedule={"type": "interval", "every": 3600}, overlap="allow")
    jump(YEAR)
    announce(timedelta(0))
    assert firing.fire(publish, [task.id]).runs
    jump(timedelta(0))
    assert [upkeep.watch_clock().work for _ in range(2)] == [1, 0]
    with db.transaction() as session:
        assert session.get_one(Task, task.id).next_run_at <= db.now(session) + timedelta(hours=1)


def test_after_a_jump_of_the_clock_no_rows_are_deleted_for_24_hours(database, jump):
    upkeep.watch_clock()
    jump(YEAR)
    failures = metrics.CHORE_FAILURES.labels("retention")
    number = failures._value.get()
    with pytest.raises(retention.ClockJumped, match="confirm-clock"), metrics.measure_turn("retention"):
        retention.RetentionJob().delete_expired()
    assert failures._value.get() == number, "this would raise an alert for 24 hours"
    jump(YEAR + timedelta(minutes=50))
    with pytest.raises(retention.ClockJumped):
        retention.RetentionJob().delete_expired()
    with db.transaction() as session:
        assert clocks.remaining_pause(session) < timedelta(hours=23, minutes=11)
        session.execute(text("UPDATE clock SET held_for = '1 s', seen_at = clock_timestamp() - interval '2 s'"))
    retention.RetentionJob().delete_expired()  # would raise ClockJumped if deletions were still stopped


def test_after_an_administrator_confirms_the_clock_old_rows_are_deleted_again(client, jump):
    upkeep.watch_clock()
    jump(YEAR)
    upkeep.watch_clock()
    assert client.get("/api/v1/cluster").json["deletions_held_for"] == 24 * 3600
    assert client.post("/api/v1/cluster/confirm-clock").status_code == 204
    assert client.get("/api/v1/cluster").json["deletions_held_for"] == 0
    retention.RetentionJob().delete_expired()  # would raise ClockJumped if deletions were still stopped


def test_old_rows_are_deleted_even_if_the_system_is_stopped_every_night(database):
    def work(hours):
        """Simulate a day on which beats run for some hours. Return whether old rows are deleted at its end."""
        nonlocal now
        now += timedelta(hours=24 - hours)
        with db.transaction() as session:
            remaining_pause = clocks.record_time(session, now)
            for _ in range(2 * hours):
                now += timedelta(minutes=30)
                remaining_pause = clocks.record_time(session, now)
        return not remaining_pause

    now = clock.now()
    with db.transaction() as session:
        clocks.record_time(session, now)
    assert [work(hours=10) for _ in range(3)] == [False, False, True]


def test_a_jump_of_the_clock_does_not_affect_runs_of_live_workers(database, jump):
    contact = DatabaseContact(since=clock.monotonic() - 100)
    assert contact.check() > timedelta(seconds=99)
    jump(YEAR)
    assert contact.check() < timedelta(seconds=99)

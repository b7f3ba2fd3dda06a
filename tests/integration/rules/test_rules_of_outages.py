"""An outage of PostgreSQL is blamed on no other part."""

from contextlib import contextmanager, suppress

import pytest
from sqlalchemy import text
from support import app_entries, receivers
from support.system.worker import Worker

from app import db, errors
from beat.chores.contact import DatabaseContact

CAUSE = "PostgreSQL accepted no writes for 35 s"


@contextmanager
def full_disk():
    """Let the check of the contact fail, although queries work."""
    with db.transaction() as session:
        session.execute(
            text("""
                CREATE FUNCTION refuse() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RAISE disk_full; END';
                CREATE TRIGGER refuse BEFORE UPDATE ON write_probe EXECUTE FUNCTION refuse()
            """)
        )
    try:
        yield
    finally:
        with db.transaction() as session:
            session.execute(text("DROP FUNCTION refuse CASCADE"))


def pass_outage(system, seconds):
    with full_disk():
        for _ in range(seconds):
            with suppress(errors.Unavailable):
                system.beat.contact.check()
            system.advance(1)


def causes(system):
    return {(each["kind"], each["cause"]) for each in system.get("/incidents")["items"]}


@pytest.mark.parametrize("fires_first", [False, True])
def test_late_and_missed_runs_share_the_outage_as_their_cause(system, configure, browser, fires_first):
    configure(PUNCTUAL_HTTP_ALLOW_PRIVATE="on")
    with receivers.sink() as sink:
        notify = {"webhook": sink.url, "on": ["late", "missed"]}
        system.create(schedule={"type": "interval", "every": 5}, notify=notify)
        system.create(schedule={"type": "once", "at": system.clock.at(10)}, notify=notify)
        system.run_for(1)
        system.create(notify=notify)
        system.tick()  # it is sent in time, but cannot be claimed
        pass_outage(system, 35)
        if fires_first:
            system.beat.fire()
            system.beat.threads[1].fire_overdue()
            assert causes(system) == {("missed", "No beat was running")}
        system.run_for(21, step=3)
        assert causes(system) == {("late", CAUSE), ("missed", CAUSE)}
        assert f"Why: {CAUSE}" in str(sink.posts)
        assert "was running" not in str(sink.posts)
    assert CAUSE in browser.get("/incidents?state=resolved").text


@pytest.mark.thorough
def test_a_later_delay_has_its_own_cause(system):
    pass_outage(system, 35)
    system.run_for(12, step=3)
    system.worker.stop()
    system.create()
    assert system.run_until(lambda: causes(system), within=60, step=3) == {("late", "Queue default has no worker")}


@pytest.mark.thorough
def test_one_beat_without_contact_is_no_outage(system):
    other = DatabaseContact()
    with full_disk(), pytest.raises(errors.Unavailable):
        other.check()
    system.worker.stop()
    system.create()
    system.run_for(30, step=3)
    other.check()
    system.run_for(6, step=3)
    assert causes(system) == {("late", "Queue default has no worker")}


def test_silence_counts_only_from_the_end_of_the_outage(system):
    system.worker.durations["debug.echo"] = 600
    task = system.create()
    system.settle()
    system.worker.kill()
    pass_outage(system, 35)
    system.run_for(4)
    assert [(run["state"], run["attempt"]) for run in system.runs(task)] == [("running", 1)]
    system.run_until(lambda: system.runs(task)[0]["state"] != "running", within=3)


@pytest.mark.slow
def test_the_schedule_of_an_app_gets_time_to_report_after_an_outage(system):
    system.add_app()
    app_entries.sync(system.client, app_entries.entry("report"))
    pass_outage(system, 130)
    system.run_for(9, step=3)
    assert ("paused", None) not in causes(system)
    system.run_until(lambda: ("paused", None) in causes(system), within=40, step=3)


def stall_until(system, condition, *, contact, periods):
    """Alternate between stalls and `contact` seconds of commits. Return the number of the period with the result."""
    for number in range(1, periods + 1):
        pass_outage(system, 6)
        system.run_for(contact)
        if condition():
            return number
    return None


def start_long_run(system, **fields):
    system.worker.durations["debug.echo"] = 6000
    task = system.create(**fields)
    system.settle()
    return task


def has_ended_attempt(system, task):
    [run] = system.runs(task)
    return (run["state"], run["attempt"]) != ("running", 1)


@pytest.mark.parametrize(("age", "period"), [(20, 4), (5, 2)])
def test_the_time_between_stalls_counts_as_silence(system, age, period):
    task = start_long_run(system, timeout=3600)
    system.run_for(age)
    system.worker.kill()
    assert stall_until(system, lambda: has_ended_attempt(system, task), contact=10, periods=5) == period


@pytest.mark.slow
def test_the_time_before_the_last_heartbeat_does_not_count_after_a_long_outage(system):
    task = start_long_run(system, timeout=3600)
    assert stall_until(system, lambda: has_ended_attempt(system, task), contact=10, periods=5) is None
    system.worker.is_silent = True
    pass_outage(system, 100)
    system.run_for(25)
    system.worker.is_silent = False
    system.run_for(10)
    assert not has_ended_attempt(system, task)


@pytest.mark.thorough
def test_an_overrun_attempt_ends_despite_repeated_stalls(system):
    task = start_long_run(system, timeout=5)
    assert stall_until(system, lambda: has_ended_attempt(system, task), contact=10, periods=5) == 4
    assert system.runs(task)[0]["error"]["type"] == "TimeoutOverrun"


@pytest.mark.slow
def test_a_silent_app_is_reported_despite_repeated_stalls(system):
    system.add_app()
    app_entries.sync(system.client, app_entries.entry("report"))
    assert stall_until(system, lambda: ("paused", None) in causes(system), contact=20, periods=8)


@pytest.mark.slow
def test_an_absent_machine_is_reported_despite_repeated_stalls(system):
    with db.transaction() as session:
        session.execute(text("INSERT INTO machines (name) VALUES ('web2')"))
    web2 = Worker(system.broker, "celery-1@web2", queues=["web2"])
    system.workers.append(web2)
    system.run_for(33, step=3)
    web2.is_silent = True
    assert stall_until(system, lambda: ("paused", None) in causes(system), contact=10, periods=5) == 4


@pytest.mark.thorough
def test_a_run_without_a_worker_frees_its_limit_despite_repeated_stalls(system):
    system.call("PUT", "/limits/crm", json={"concurrency": 1})
    pass_outage(system, 6)
    system.create(limit="crm", queue="leaving")
    leaving = system.add_worker(queues=["leaving"], processes=0)
    system.run_for(2)
    leaving.kill()
    other = system.create(limit="crm")
    system.run_for(1)
    assert system.runs(other)[0]["state"] != "succeeded"
    assert stall_until(system, lambda: system.runs(other)[0]["state"] == "succeeded", contact=4, periods=8)

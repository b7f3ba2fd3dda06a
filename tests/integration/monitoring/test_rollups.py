"""Rollups: their counts must equal those of the runs, whatever happens to the runs."""

import math
import threading
from collections import Counter
from datetime import UTC, datetime, timedelta
from uuid import uuid4

import pytest
from sqlalchemy import func, insert, select, text, update
from support import executor
from support.firing import compute_rollups as run_chore
from support.firing import fire
from support.past_runs import add, past_run, random_runs

from app import db, settings
from app.enums import OPEN, Reason, RunState, Trigger
from app.models import Rollup, Run
from app.monitoring.statistics import rollups
from app.runs import attempts, transitions
from app.schedules import policies
from app.tasks import lifecycle

pytestmark = pytest.mark.usefixtures("database")

NOW = datetime(2026, 11, 24, 12, 30, 20, tzinfo=UTC)
MINUTE, HOUR = timedelta(minutes=1), timedelta(hours=1)
ERROR = {"type": "RuntimeError", "message": "no", "traceback": None}


def create_minutes(rows):
    """Create the open minutes for these runs, and the current minute."""
    with db.transaction() as session:
        rollups.reopen(session, [NOW, *(row["scheduled_for"] for row in rows)])


def compute_rollups(now=NOW, **options):
    """Update rollups until none is due."""
    more = True
    while more:
        with db.transaction() as session:
            _, more = rollups.update(session, now, **options)


def add_runs(rows):
    """Record these runs and update the rollups."""
    add(rows)
    create_minutes(rows)
    compute_rollups()


def ask(query_function, *args, **options):
    with db.transaction() as session:
        return query_function(session, *args, **options)


def punctuality(within=HOUR, now=NOW):
    return ask(rollups.punctuality, now, within)


def p50_and_p99(within=HOUR):
    return ask(rollups.percentiles, NOW, within, (0.5, 0.99))


def volumes(now=NOW):
    """Return the volumes of the hour that ends with the minute `now`."""
    return ask(rollups.volumes, minute_of(now) - 59 * MINUTE, MINUTE, 60)


def rollup(start):
    with db.transaction() as session:
        return session.get(Rollup, start)


def minute_of(slot):
    return slot.replace(second=0, microsecond=0)


def count_runs(rows, now):
    """Count the runs of a minute one by one."""
    lateness = [row["started_at"] - row["scheduled_for"] for row in rows if row["started_at"]]
    states = Counter(row["state"] for row in rows)
    unstarted = [row for row in rows if not row["started_at"] and row["state"] in OPEN]
    return {
        "succeeded": states[RunState.SUCCEEDED],
        "failed": states[RunState.FAILED],
        "cancelled": states[RunState.CANCELLED],
        "skipped": states[RunState.SKIPPED],
        "waiting": sum(states[state] for state in OPEN),
        "started": len(lateness),
        "on_time": sum(each <= policies.START_TOLERANCE for each in lateness),
        "late": sum(row["scheduled_for"] < now - policies.START_TOLERANCE for row in unstarted),
        "worst": max(lateness, default=None),
    }


def percentile(values, share):
    return sorted(values)[math.ceil(share * len(values)) - 1]


def test_each_rollup_has_the_counts_of_its_runs():
    rows = random_runs(2000, NOW - timedelta(minutes=20), NOW)
    add_runs(rows)
    for start in sorted({minute_of(row["scheduled_for"]) for row in rows}):
        own_rows = [row for row in rows if minute_of(row["scheduled_for"]) == start]
        actual, expected = rollup(start), count_runs(own_rows, NOW)
        assert {name: getattr(actual, name) for name in expected} == expected
        assert sum(actual.histogram.values()) == actual.started
        assert actual.open == (actual.waiting > 0 or start + rollups.MIN_CLOSING_AGE > NOW)


def test_percentiles_are_at_most_a_tenth_too_high():
    rows = random_runs(3000, NOW - timedelta(minutes=50), NOW)
    add_runs(rows)
    lateness = [row["started_at"] - row["scheduled_for"] for row in rows if row["started_at"]]
    for share, seconds in zip((0.5, 0.99), p50_and_p99(), strict=True):
        assert (
            percentile(lateness, share)
            <= seconds
            <= max(percentile(lateness, share) * 1.1, timedelta(milliseconds=1.1))
        )
    assert punctuality().worst == max(lateness)


def test_punctuality_counts_runs_that_started_or_should_have_started():
    slot = NOW - timedelta(minutes=5)
    add_runs(
        [
            past_run(slot, late=timedelta(milliseconds=20)),
            past_run(slot, late=policies.START_TOLERANCE),
            past_run(slot, late=policies.START_TOLERANCE + timedelta(milliseconds=1)),
            past_run(slot, RunState.QUEUED),
            past_run(slot, RunState.SKIPPED),
            past_run(slot, RunState.CANCELLED),
            past_run(NOW - timedelta(seconds=9), RunState.QUEUED),
        ]
    )
    stats = punctuality()
    assert (stats.runs, stats.on_time, stats.share) == (4, 2, 0.5)
    # and not the upper bound of the bucket
    assert p50_and_p99()[1] == stats.worst == policies.START_TOLERANCE + timedelta(milliseconds=1)


def test_without_runs_there_is_no_share_of_punctual_runs():
    compute_rollups()
    stats = punctuality()
    assert (stats.runs, stats.on_time, stats.share, stats.worst) == (0, 0, None, None)
    assert p50_and_p99() == [None, None]


def test_an_external_run_is_never_late_because_its_start_is_unknown(monkeypatch):
    slot = NOW - timedelta(minutes=5)
    changed = settings.load().model_copy(update={"PUNCTUAL_EXTERNAL_TARGETS": (("billing.*", "theirs"),)})
    monkeypatch.setattr(settings, "load", lambda: changed)
    add_runs([past_run(slot, RunState.QUEUED, queue="theirs"), past_run(slot, RunState.QUEUED)])
    actual = rollup(minute_of(slot))
    assert (actual.waiting, actual.late) == (2, 1)


def test_volumes_include_steps_without_runs():
    slot = NOW - timedelta(minutes=7)
    add_runs([past_run(slot, RunState.FAILED, timedelta(milliseconds=5))])
    shown_volumes = volumes()
    assert [each.start for each in shown_volumes] == [minute_of(NOW) - n * MINUTE for n in reversed(range(60))]
    assert [each.start for each in shown_volumes if each.failed] == [minute_of(slot)]
    start = minute_of(slot) - timedelta(minutes=4)
    assert [each.runs for each in ask(rollups.volumes, start, 5 * MINUTE, 2)] == [1, 0]


def test_long_periods_have_the_figures_of_all_their_runs():
    hours = [NOW - timedelta(hours=n) for n in (0, 1, 5, 22, 24, 30, 77, 101, 166)]
    rows = [row for n, hour in enumerate(hours) for row in random_runs(300, hour - HOUR, hour, seed=n)]
    add_runs(rows)
    lateness = [row["started_at"] - row["scheduled_for"] for row in rows if row["started_at"]]
    week, day = punctuality(timedelta(days=7, hours=1)), punctuality(timedelta(days=1))
    assert week.runs == len(lateness) + count_runs(rows, NOW)["late"]
    assert week.on_time == count_runs(rows, NOW)["on_time"]
    assert week.worst == max(lateness)
    _, p99 = p50_and_p99(timedelta(days=7, hours=1))
    assert percentile(lateness, 0.99) <= p99 <= percentile(lateness, 0.99) * 1.1
    recent_rows = [row for row in rows if row["scheduled_for"] >= minute_of(NOW) - timedelta(days=1) + MINUTE]
    assert day.runs == count_runs(recent_rows, NOW)["started"] + count_runs(recent_rows, NOW)["late"]


def test_a_run_that_has_not_ended_keeps_its_minute_open():
    slot = NOW - timedelta(minutes=30)
    add_runs([past_run(slot, RunState.RUNNING, timedelta(0))])
    actual = rollup(minute_of(slot))
    assert (actual.open, actual.waiting, actual.succeeded) == (True, 1, 0)
    compute_rollups(NOW + timedelta(seconds=5))
    assert rollup(minute_of(slot)).computed_at == NOW  # nothing has changed
    with db.transaction() as session:
        session.execute(update(Run).values(state=RunState.SUCCEEDED, finished_at=NOW))
    compute_rollups(NOW + timedelta(seconds=5))
    actual = rollup(minute_of(slot))
    assert (actual.open, actual.waiting, actual.succeeded) == (False, 0, 1)


def test_during_a_backlog_old_minutes_are_computed_less_often():
    slot = NOW - timedelta(minutes=30)
    add_runs([past_run(slot, RunState.RUNNING, timedelta(0))])
    with db.transaction() as session:
        session.execute(update(Run).values(state=RunState.SUCCEEDED, finished_at=NOW))
    add([past_run(NOW, RunState.QUEUED) for _ in range(rollups.MAX_WATCHED_RUNS)])
    compute_rollups(NOW + timedelta(seconds=5))
    assert rollup(minute_of(slot)).open
    compute_rollups(NOW + timedelta(minutes=2))
    assert rollup(minute_of(slot)).succeeded == 1


def test_a_minute_with_many_runs_is_computed_less_often():
    compute_rollups()
    with db.transaction() as session:
        session.execute(update(Rollup).values(waiting=20 * rollups.RUNS_PER_SECOND))
    for age in (19, 20):
        now = NOW + timedelta(seconds=age)
        compute_rollups(now)
        assert (rollup(minute_of(NOW)).computed_at == now) is (age == 20)


def test_a_minute_stays_open_while_runs_may_be_added_without_reopening_it():
    start = minute_of(NOW)
    compute_rollups()
    compute_rollups(start + rollups.MIN_CLOSING_AGE - timedelta(seconds=1))
    assert rollup(start).open
    add([past_run(start, late=timedelta(0))])
    compute_rollups(start + rollups.MIN_CLOSING_AGE + timedelta(seconds=9))
    actual = rollup(start)
    assert (actual.open, actual.succeeded) == (False, 1)


def test_minutes_without_any_beat_are_created_afterwards():
    compute_rollups(NOW - timedelta(hours=5))
    rows = random_runs(200, NOW - timedelta(hours=5), NOW)
    add(rows)
    compute_rollups()
    assert punctuality(timedelta(hours=6)).runs == sum(count_runs(rows, NOW)[name] for name in ("started", "late"))


def test_a_slot_that_is_caught_up_first_hides_no_earlier_run_of_the_outage():
    compute_rollups(NOW - 5 * HOUR)
    manual, caught_up = past_run(NOW - 3 * HOUR), past_run(NOW - HOUR)
    add([manual, caught_up])
    ask(rollups.reopen, [caught_up["scheduled_for"]])
    compute_rollups()
    assert punctuality(6 * HOUR).states["succeeded"] == 2


def test_runs_before_the_first_beat_of_a_new_database_are_counted():
    with db.transaction() as session:  # as the first migration does
        session.execute(insert(Rollup).values(start=minute_of(NOW - HOUR)))
    manual, retried = past_run(NOW - 30 * MINUTE), past_run(NOW - 10 * MINUTE)
    add([manual, retried])
    ask(rollups.reopen, [retried["scheduled_for"]])
    compute_rollups()
    assert punctuality().states["succeeded"] == 2


def test_after_years_without_any_beat_one_turn_computes_the_minutes_with_runs():
    compute_rollups(NOW - timedelta(days=1_000))
    add([past_run(NOW - timedelta(days=days)) for days in (1, 2, 2)])
    computed, has_more = ask(rollups.update, NOW)
    assert (computed < 10, has_more) == (True, False)
    assert punctuality(timedelta(days=3)).states["succeeded"] == 3


def test_runs_are_counted_after_the_clock_was_ahead():
    compute_rollups()
    compute_rollups(NOW + 2 * HOUR)
    last = NOW + 59 * MINUTE
    rows = random_runs(200, minute_of(NOW), last)
    add(rows)
    compute_rollups()
    compute_rollups(last)
    assert sum(each.runs for each in volumes(last)) == len(rows)


@pytest.fixture
def task(fields):
    """A task that was due in each minute of the last hour and has not been fired since."""
    with db.transaction() as session:
        now = db.now(session)
        schedule = {"type": "cron", "expression": "* * * * *", "timezone": "UTC"}
        task = lifecycle.create(session, now, fields(catchup={"policy": "all", "window": None}, schedule=schedule))
        task.next_run_at = now - timedelta(minutes=50)
    return task


def close_minutes():
    """Close all minutes, as if nothing had changed for a long time."""
    with db.transaction() as session:
        now = db.now(session)
        rollups.reopen(session, [now - n * MINUTE for n in range(60)])
    compute_rollups(now)
    with db.transaction() as session:
        session.execute(update(Rollup).where(Rollup.start < now - rollups.MIN_CLOSING_AGE).values(open=False))
    return now


def test_catching_up_missed_slots_reopens_their_minutes(task, postbox):
    close_minutes()
    fire(postbox.publish, [task.id])
    with db.transaction() as session:
        now = db.now(session)
        slots = set(session.scalars(select(Run.scheduled_for)))
        opened = set(session.scalars(select(Rollup.start).where(Rollup.open)))
    assert len(slots) > 45
    assert {minute_of(slot) for slot in slots if slot < now - rollups.OPEN_FOR} <= opened
    compute_rollups(now + rollups.MINUTE)
    assert sum(each.runs for each in volumes(now)) == len(slots)


def test_firing_on_time_needs_no_additional_statement(task, statements):
    with db.transaction() as session:
        now = db.now(session)
        for delay, expected in ((timedelta(0), 1), (rollups.OPEN_FOR * 2, 2)):
            new = transitions.NewRun(id=uuid4(), task=task, slot=now - delay, trigger=Trigger.SCHEDULE)
            with statements() as executed:
                assert transitions.record(session, now, [new]) == {new.id}
            assert len(executed) == expected


def test_retrying_a_failed_run_reopens_its_minute(task, postbox):
    fire(postbox.publish, [task.id])
    reference = postbox.sent[0].reference
    executor.claim(reference, "one@host")
    with db.transaction() as session:
        assert executor.fail(session, reference, Reason.ERROR, ERROR) == RunState.FAILED
    now = close_minutes()
    assert sum(each.failed for each in volumes(now)) == 1
    ask(attempts.retry, now, reference.run)
    assert rollup(minute_of(reference.slot)).open
    compute_rollups(now)
    assert sum(each.failed for each in volumes(now)) == 0


def test_only_one_transaction_at_a_time_updates_rollups():
    with db.transaction() as first:
        rollups.update(first, NOW)
        with db.transaction() as second:
            assert rollups.update(second, NOW) == (0, False)
            assert rollups.delete_old(second, NOW) == 0
            assert second.scalars(select(func.count()).select_from(Rollup)).one() == 0


def test_a_minute_that_is_reopened_while_it_is_computed_is_computed_again():
    slot = NOW - timedelta(minutes=30)
    ask(rollups.reopen, [NOW, slot])

    def catch_up():
        with db.transaction() as session:
            session.execute(insert(Run), [past_run(slot, late=timedelta(0))])
            rollups.reopen(session, [slot])

    thread = threading.Thread(target=catch_up)
    with db.transaction() as session:
        rollups.update(session, NOW)
        thread.start()
        thread.join(0.3)
        assert thread.is_alive()  # it waits for the transaction that computes the minute
    thread.join()
    assert rollup(minute_of(slot)).open
    compute_rollups()
    assert rollup(minute_of(slot)).succeeded == 1


def test_a_minute_that_is_being_reopened_is_skipped():
    slot = NOW - timedelta(minutes=30)
    ask(rollups.reopen, [NOW, slot])
    with db.transaction() as other:
        other.execute(insert(Run), [past_run(slot, late=timedelta(0))])
        rollups.reopen(other, [slot])
        compute_rollups()
        assert rollup(minute_of(slot)).computed_at is None
    compute_rollups()
    assert rollup(minute_of(slot)).succeeded == 1


def test_old_rollups_are_deleted():
    add_runs([past_run(NOW - timedelta(days=days), late=timedelta(0)) for days in (1, 89, 91)])
    while ask(rollups.delete_old, NOW, limit=1000):
        pass
    with db.transaction() as session:
        assert session.scalar(select(func.min(Rollup.start))) == minute_of(NOW) - timedelta(days=89)


def test_the_chore_updates_rollups():
    with db.transaction() as session:
        now = db.now(session)
        rollups.reopen(session, [now])  # so that the test also passes if an hour ends meanwhile
    add([past_run(now, late=timedelta(milliseconds=3))])
    run_chore()
    assert punctuality(now=now).runs == 1


def test_lists_of_unsuccessful_runs_use_an_index(analyze):
    add(random_runs(2000, NOW - timedelta(days=1), NOW))
    analyze("runs")
    with db.transaction() as session:
        plan = "\n".join(
            session.scalars(
                text("EXPLAIN SELECT * FROM runs WHERE state = 'failed' ORDER BY scheduled_for DESC, id DESC LIMIT 50")
            )
        )
    assert "state_scheduled_for_id" in plan

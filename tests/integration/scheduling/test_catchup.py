"""Missed slots: after a downtime, after a pause, and if there are many."""

from datetime import UTC, datetime, timedelta

import pytest
from sqlalchemy import update
from support.firing import every, fire, make, make_due, now, recorded, reread

from app import db, errors
from app.dispatch import firing, planning
from app.enums import Reason, RunState, TaskState
from app.models import Task
from app.tasks import lifecycle
from app.tasks.pauses import pausing

pytestmark = pytest.mark.usefixtures("database")


@pytest.mark.parametrize(
    ("policy", "states"),
    [
        # slots 31, 26, 21, 16, 11, 6 and 1 s ago; those over 10 s ago count as missed
        ("latest", ["queued"] * 3),
        ("all", ["queued"] * 7),
        ("none", ["skipped"] * 5 + ["queued"] * 2),
    ],
)
@pytest.mark.usefixtures("frozen_clock")
def test_after_a_downtime_the_catch_up_policy_decides_which_slots_run(fields, postbox, policy, states):
    task = make(fields, schedule=every(5, ago=31), catchup={"policy": policy, "window": timedelta(days=1)})
    make_due(task, ago=timedelta(seconds=31))
    fire(postbox.publish, [task.id])
    runs = recorded(task)
    assert sum(run.missed + 1 for run in runs) == 7
    assert [run.state for run in runs] == states
    assert {run.reason for run in runs if run.state == "skipped"} <= {Reason.MISSED}


def test_slots_older_than_the_window_are_recorded_as_missed(fields, postbox):
    task = make(fields, schedule=every(60, ago=600), catchup={"policy": "all", "window": timedelta(seconds=150)})
    make_due(task, ago=timedelta(seconds=600))
    fire(postbox.publish, [task.id])
    first, *others = recorded(task)
    assert (first.state, first.reason, first.missed) == ("skipped", Reason.MISSED, 7)
    assert [run.state for run in others] == ["queued"] * 3


@pytest.mark.usefixtures("frozen_clock")
def test_a_short_window_does_not_affect_slots_that_can_start_on_time(fields, postbox):
    task = make(fields, schedule=every(4, ago=5), catchup={"policy": "none", "window": timedelta(seconds=1)})
    make_due(task, ago=timedelta(seconds=5))
    fire(postbox.publish, [task.id])
    assert [run.state for run in recorded(task)] == ["queued"] * 2


def test_after_a_long_downtime_all_slots_of_an_interval_are_counted(fields, postbox):
    task = make(fields, schedule=every(1, ago=400 * 86_400), catchup={"policy": "latest", "window": None})
    with db.transaction() as session:
        session.execute(update(Task).values(catchup_window=None))
    make_due(task, ago=timedelta(days=400))
    fire(postbox.publish, [task.id])
    newest, *fresh = recorded(task)
    assert (newest.state, len(fresh)) == ("queued", 10)
    assert newest.missed == pytest.approx(400 * 86_400, abs=60)


def test_two_slots_close_together_do_not_hide_a_long_downtime(fields, postbox):
    rule = {"type": "rrule", "rule": "FREQ=DAILY;BYHOUR=9;BYMINUTE=0;BYSECOND=0,1", "starts": "2026-01-01T00:00:00Z"}
    task = make(fields, schedule=rule, catchup={"policy": "latest", "window": timedelta(days=3)})
    with db.transaction() as session:
        nine = db.now(session).replace(hour=9, minute=0, second=0, microsecond=0) - timedelta(days=1)
        session.execute(update(Task).values(next_run_at=nine))
    fire(postbox.publish, [task.id])
    assert recorded(task)[0].state == "queued"


@pytest.mark.parametrize("expression", ["0 0 1 1 *", "0 0 1 */3 *"])
def test_a_rare_task_without_a_window_is_fired(fields, postbox, expression):
    task = make(fields, schedule={"type": "cron", "expression": expression})
    with db.transaction() as session:
        session.execute(update(Task).values(catchup_window=None, next_run_at=db.now(session)))
    fire(postbox.publish, [task.id])
    assert [run.state for run in recorded(task)] == ["queued"]


EVERY_TEN_SECONDS = {
    "type": "rrule",
    "rule": "FREQ=SECONDLY;INTERVAL=10;BYDAY=MO,TU,WE,TH,FR,SA,SU",
    "starts": "2026-01-01T00:00:00Z",
}


@pytest.fixture
def backlog(fields):
    """A task that missed 25,000 slots."""
    task = make(fields, schedule=EVERY_TEN_SECONDS)
    make_due(task, ago=timedelta(days=3))
    return task


def test_a_task_with_many_missed_slots_does_not_delay_other_tasks(fields, postbox, monkeypatch, backlog):
    monkeypatch.setattr(planning, "QUICK_TIME", 0.003)
    neighbour = make(fields, schedule={"type": "now"})
    fired = fire(postbox.publish, [backlog.id, neighbour.id])
    assert [message.reference.task for message in postbox.sent] == [neighbour.id]
    assert fired.next_run_at[backlog.id] is None  # its entry must not be fired again meanwhile
    firing.fire_overdue(postbox.publish, firing.OVERDUE_AFTER)
    assert RunState.QUEUED in [run.state for run in recorded(backlog)]
    task = reread(backlog)
    assert (task.state, task.next_run_at > now() - timedelta(seconds=10)) == (TaskState.ACTIVE, True)
    assert task.synced_version == 0


def test_a_task_whose_slots_take_too_long_to_compute_is_paused_with_an_explanation(postbox, monkeypatch, backlog):
    monkeypatch.setattr(planning, "QUICK_TIME", 0.003)
    monkeypatch.setattr(planning, "MAX_TIME", 0.003)
    firing.fire_overdue(postbox.publish, firing.OVERDUE_AFTER)
    task = reread(backlog)
    assert task.state == TaskState.PAUSED
    assert "takes more than 2 s. Resume it from now, or give it an interval" in task.note
    assert not recorded(backlog)
    with db.transaction() as session:
        assert pausing.resume(session, now(), task.id, "now").next_run_at > now() - timedelta(seconds=10)


def test_a_task_that_changes_while_its_slots_are_computed_is_not_fired(postbox, monkeypatch, backlog):
    monkeypatch.setattr(planning, "QUICK_TIME", 0.003)
    plan = planning.plan

    def slowly(task, at, limit, **options):
        if limit == planning.MAX_TIME:
            with db.transaction() as session:  # this would wait if the row were locked
                pausing.pause(session, now(), task.id, "by a person")
        return plan(task, at, limit, **options)

    monkeypatch.setattr(planning, "plan", slowly)
    firing.fire_overdue(postbox.publish, firing.OVERDUE_AFTER)
    assert (reread(backlog).note, recorded(backlog)) == ("by a person", [])


def test_the_schedule_of_a_task_cannot_change_while_its_missed_slots_are_recorded(monkeypatch, backlog):
    monkeypatch.setattr(planning, "QUICK_TIME", 0.003)
    with pytest.raises(errors.Conflict, match="still being computed"), db.transaction() as session:
        lifecycle.change(session, now(), backlog.id, {"schedule": {"type": "interval", "every": 60}})


def test_a_missed_one_time_task_runs_even_after_a_long_time(fields, postbox):
    task = make(fields, schedule={"type": "once", "at": (now() - timedelta(days=40)).isoformat()})
    fire(postbox.publish, [task.id])
    assert [run.state for run in recorded(task)] == ["queued"]


@pytest.mark.parametrize("catchup", [{"policy": "none", "window": None}, {"policy": "latest", "window": timedelta(0)}])
def test_a_one_time_task_that_is_created_after_its_time_runs_at_once(fields, postbox, catchup):
    task = make(fields, schedule={"type": "once", "at": (now() - timedelta(hours=1)).isoformat()}, catchup=catchup)
    fire(postbox.publish, [task.id])
    assert [run.state for run in recorded(task)] == ["queued"]


def test_resuming_from_now_records_the_slots_of_the_pause_as_skipped(fields):
    task = make(fields, schedule=every(60, ago=300))
    make_due(task, ago=timedelta(seconds=300))
    with db.transaction() as session:
        pausing.pause(session, now(), task.id, "for a while")
        task = pausing.resume(session, now(), task.id, "now")
    assert task.state == TaskState.ACTIVE
    assert task.next_run_at > now()
    [run] = recorded(task)
    assert (run.state, run.reason, run.missed) == ("skipped", Reason.PAUSED, 5)


ONE_SLOT = {
    "once": {"schedule": {"type": "once", "at": "2026-01-01T09:00:00Z"}},
    "now": {"schedule": {"type": "now"}},
    "rule with one slot": {
        "schedule": {"type": "rrule", "rule": "FREQ=DAILY;COUNT=1", "starts": "2026-01-01T09:00:00Z"},
    },
    "cron whose bounds leave one slot": {
        "schedule": {"type": "cron", "expression": "0 9 * * *"},
        "ends_at": datetime(2026, 1, 2, tzinfo=UTC),
    },
}


@pytest.mark.parametrize("since", ["now", "last"])
@pytest.mark.parametrize("policy", ["latest", "none"])
@pytest.mark.parametrize("task_fields", ONE_SLOT.values(), ids=ONE_SLOT)
def test_a_task_whose_only_slot_was_during_its_pause_runs_when_it_is_resumed(fields, task_fields, policy, since):
    registered = datetime(2026, 1, 1, 8, tzinfo=UTC)
    task = make(fields, at=registered, catchup={"policy": policy, "window": None}, **task_fields)
    slot = task.next_run_at
    with db.transaction() as session:
        pausing.pause(session, registered, task.id, "maintenance")
        task = pausing.resume(session, now(), task.id, since)
    assert task.state == TaskState.COMPLETED
    [run] = recorded(task)
    assert (run.scheduled_for, run.state, run.missed) == (slot, RunState.PENDING, 0)


def test_the_runs_of_a_task_that_is_slow_to_plan_wait_for_its_limit(postbox, monkeypatch, backlog):
    monkeypatch.setattr(planning, "QUICK_TIME", 0.003)
    monkeypatch.setattr(planning, "MAX_TIME", 60)
    with db.transaction() as session:
        session.execute(update(Task).values(limit="crm"))
    assert backlog.id in firing.fire_overdue(postbox.publish, firing.OVERDUE_AFTER).slow
    assert "limit" in [run.waits_for for run in recorded(backlog)]
    assert postbox.sent == []


def test_the_overdue_sweep_fires_tasks_that_can_start_on_time_before_missed_ones(fields, postbox, frozen_clock):
    tasks = {ago: make(fields, schedule=every(3600, ago=ago)) for ago in (4, 7000, 9000)}
    for ago, task in tasks.items():
        make_due(task, ago=timedelta(seconds=ago))
    fired = firing.fire_overdue(postbox.publish, firing.OVERDUE_AFTER, limit=2)
    assert fired.next_run_at.keys() == {tasks[4].id, tasks[9000].id}

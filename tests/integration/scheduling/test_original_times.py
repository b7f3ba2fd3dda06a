"""Runs, skips and the end of a task follow the original times of its schedule."""

from unittest import mock

import pytest
from cronsim import CronSim
from sqlalchemy import update
from support.calendar_edits import HOUR, at, edit, on_calendar, retime, save, slots, travel
from support.firing import fire, now, recorded, reread

from app import db
from app.models import Task
from app.tasks import lifecycle
from app.tasks.actions import extra_runs, skips
from app.tasks.calendars import retiming
from app.tasks.timing import upcoming

pytestmark = pytest.mark.usefixtures("database")

__all__ = ["edit", "travel"]


def change(task, **fields):
    db.run_in_transaction(lambda session: lifecycle.change(session, now(), task.id, fields))


def skip(task, slot):
    db.run_in_transaction(lambda session: skips.skip(session, now(), task.id, slot))


def coming(task, count=1):
    with db.transaction() as session:
        found = skips.coming(session, session.get_one(Task, task.id), now(), count)
    return [(each.slot, bool(each.skipped_by)) for each in found]


def backfill(task, since, until):
    with db.transaction() as session:
        missing = upcoming.slots_without_runs(session, now(), session.get_one(Task, task.id), since, until)
        return extra_runs.backfill(session, now(), task.id, missing)


def times(task):
    return [(run.scheduled_for, run.planned_for) for run in recorded(task)]


def complete_idle():
    return db.run_in_transaction(lambda session: retiming.complete_idle(session, now(), None))[0]


@pytest.mark.parametrize(
    ("expression", "on_closed", "expected"),
    [
        ("0 9 6 * *", "next", [(at(8), at(6))]),
        ("0 9 7 * *", "previous", [(at(5), at(7))]),
        ("0 9 5-8 * *", "previous", [(at(5), at(7)), (at(8), None)]),
        ("0 9 5-8 * *", "next", [(at(5), None), (at(8), None)]),
    ],
)
def test_fired_and_backfilled_runs_have_the_latest_original_time(
    travel, fields, postbox, expression, on_closed, expected
):
    task = on_calendar(fields, expression, on_closed)
    travel(9)
    late = on_calendar(fields, expression, on_closed)
    messages = fire(postbox.publish, [task.id]).messages()
    backfill(late, at(1), at(9))
    assert times(task) == times(late) == expected
    assert [(each.reference.slot, each.reference.planned_for) for each in messages] == expected


def test_a_backfill_leaves_out_a_time_that_is_postponed(travel, edit, fields):
    task = on_calendar(fields, "0 9 6 * *", "next")
    travel(7)
    edit(opened=[6])
    assert backfill(task, at(1), at(7)) == 0


@pytest.mark.parametrize("jitter", [0 * HOUR, HOUR])
def test_a_backfill_leaves_out_a_time_that_ran_before_its_day_was_closed(travel, edit, fields, postbox, jitter):
    task = on_calendar(fields, "0 9 2 * *", "next", jitter=jitter)
    travel(2, 11)
    fire(postbox.publish, [task.id])
    edit(closed=[2])
    travel(5)
    assert (len(slots(task)), backfill(task, at(1), at(5))) == (1, 0)


@pytest.mark.parametrize("jitter", [0 * HOUR, HOUR])
@pytest.mark.parametrize(("on_closed", "day"), [("previous", 3), ("next", 5)])
def test_a_skip_moves_with_its_slot(travel, edit, fields, postbox, on_closed, day, jitter):
    task = on_calendar(fields, "0 9 4 * *", on_closed, jitter=jitter)
    skip(task, None)
    edit(closed=[4])
    [(slot, is_skipped)] = coming(task)
    assert (slot.day, is_skipped) == (day, True)
    travel(6)
    fire(postbox.publish, [task.id])
    assert [(run.scheduled_for, run.planned_for, run.reason) for run in recorded(task)] == [(slot, at(4), "by_user")]


@pytest.mark.slow
def test_a_skip_returns_with_its_slot_and_can_be_taken_back(travel, edit, fields):
    task = on_calendar(fields)
    skip(task, at(2))
    edit(closed=[2])
    skip(task, at(3))
    edit()
    assert coming(task, 4) == [(at(1), False), (at(2), True), (at(3), True), (at(4), False)]
    db.run_in_transaction(lambda session: skips.unskip(session, now(), task.id, at(2)))
    edit(closed=[9])
    assert coming(task, 3) == [(at(1), False), (at(2), False), (at(3), True)]


@pytest.mark.slow
@pytest.mark.parametrize("other", [{"expression": "0 7 * * *"}, {"calendar": None}, {"on_closed": "next"}], ids=str)
def test_a_change_and_its_undo_bring_back_no_fired_or_skipped_slot(travel, edit, fields, postbox, other):
    task = on_calendar(fields, "0 9 7,14 * *", "previous")
    skip(task, at(12))
    travel(5)
    fire(postbox.publish, [task.id])
    travel(5, 12)
    edit(opened=[7])
    change(task, schedule={"type": "cron"} | other)
    assert (at(7), False) not in coming(task, 5)
    change(task, schedule=task.schedule)
    assert coming(task) == [(at(12), True)]


def test_a_slot_that_ran_without_a_calendar_is_not_postponed_by_one(travel, fields, postbox):
    task = on_calendar(fields, "0 9 6 * *")
    change(task, schedule={"type": "cron", "calendar": None})
    travel(6, 10)
    fire(postbox.publish, [task.id])
    change(task, schedule={"type": "cron", "calendar": "c", "on_closed": "next"})
    assert (slots(task), reread(task).next_run_at.month) == ([at(6)], 4)


def test_a_slot_from_before_the_creation_can_still_move_into_the_future(travel, fields):
    travel(5, 12)
    task = on_calendar(fields, "0 9 7 * *", "previous")
    change(task, schedule={"type": "cron", "on_closed": "next"})
    assert reread(task).next_run_at == at(8)


@pytest.mark.slow
@pytest.mark.parametrize(("on_closed", "day"), [("skip", 3), ("next", 3), ("previous", 2)])
def test_closing_the_last_day_ends_a_task_only_after_its_time(travel, edit, fields, postbox, on_closed, day):
    travel(1, 12)
    task = on_calendar(fields, f"0 9 {day} * *", on_closed, ends_at=at(day, 20))
    edit(closed=[day])
    retime()
    assert (complete_idle(), reread(task).state, reread(task).next_run_at) == (0, "active", None)
    edit()
    assert coming(task) == [(at(day), False)]
    edit(closed=[day])
    travel(day, 21)
    fire(postbox.publish, [task.id])
    retime()
    complete_idle()
    assert (reread(task).state, slots(task)) == ("completed", [])


def test_a_task_completes_at_once_after_its_last_moved_slot(travel, fields, postbox):
    task = on_calendar(fields, "0 9 7 * *", "previous", ends_at=at(20))
    travel(5)
    fire(postbox.publish, [task.id])
    assert reread(task).state == "completed"


def test_a_task_of_an_earlier_release_remembers_the_slot_that_it_fired_early(travel, fields, postbox):
    task = on_calendar(fields, "0 9 7 * *", "previous")
    travel(5)
    fire(postbox.publish, [task.id])
    travel(5, 12)
    save(opened=[7])
    retime()
    db.run_in_transaction(lambda session: session.execute(update(Task).values(slot_history=None)))
    travel(6)
    save(opened=[7], closed=[10])
    retime()
    assert reread(task).next_run_at.month == 4


def test_a_skip_of_a_near_slot_computes_few_slots(travel, fields):
    task = on_calendar(fields, "0 9 7,14 * *", "previous")
    with mock.patch.object(CronSim, "__next__", autospec=True, side_effect=CronSim.__next__) as step:
        skip(task, at(12))
    assert coming(task, 2) == [(at(5), False), (at(12), True)]
    assert step.call_count < 200

"""An edit of a calendar never fires a closed slot, and never doubles or loses an open one."""

import random
import sys
from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta
from subprocess import check_output

import pytest
from sqlalchemy import select, text
from support.calendar_edits import DAY, HOUR, WEEK, at, edit, on_calendar, retime, save, slots, travel
from support.firing import fire, now, recorded, reread

from app import db, errors
from app.dispatch import firing, planning
from app.models import Calendar
from app.tasks import lifecycle
from app.tasks.calendars import calendar_days, calendars, retiming
from app.tasks.pauses import pausing
from app.tasks.timing import upcoming
from beat.chores import upkeep, work
from beat.routines import calendar_renewal

pytestmark = pytest.mark.usefixtures("database")

__all__ = ["edit", "travel"]


def test_a_closed_slot_is_not_fired_by_an_entry_from_before_the_edit(travel, edit, fields, postbox):
    task = on_calendar(fields)
    edit(closed=[1])
    assert upcoming.future_slots(reread(task), now(), 2) == [at(2), at(3)]
    travel(1)
    assert fire(postbox.publish, [task.id]).next_run_at == {task.id: at(2)}
    assert slots(task) == []
    travel(2)
    fire(postbox.publish, [task.id])
    assert slots(task) == [at(2)]


def test_an_opened_slot_is_not_lost_but_no_past_one_is_added(travel, edit, fields, postbox):
    travel(5, 12)
    task = on_calendar(fields)
    travel(6, 12)
    edit(opened=[6, 7])
    travel(7, 12)
    edit(opened=[6, 7, 13])
    travel(8)
    fire(postbox.publish, [task.id])
    assert slots(task) == [at(7), at(8)]


@pytest.mark.parametrize(
    ("on_closed", "day", "fired", "change"),
    [("previous", 7, 5, {"opened": [7]}), ("next", 2, 2, {"closed": [2]})],
)
def test_a_slot_that_has_run_does_not_move_and_run_again(travel, edit, fields, postbox, on_closed, day, fired, change):
    task = on_calendar(fields, f"0 9 {day} * *", on_closed)
    travel(fired)
    fire(postbox.publish, [task.id])
    travel(fired, 12)
    edit(**change)
    newcomer = on_calendar(fields, f"0 9 {day} * *", on_closed)
    travel(10)
    fire(postbox.publish, [task.id, newcomer.id])
    assert slots(task) == [at(fired)]
    assert len(slots(newcomer)) == 1
    assert reread(task).next_run_at.month == 4
    with db.transaction() as session:
        assert upcoming.slots_without_runs(session, now(), reread(task), at(1), at(10)) == []


def test_a_postponed_slot_runs_even_if_its_day_is_opened_afterwards(travel, edit, fields, postbox):
    task = on_calendar(fields, "0 9 6 * *", "next")
    travel(7)
    edit(opened=[6])
    travel(8)
    fire(postbox.publish, [task.id])
    assert slots(task) == [at(8)]


def test_a_due_slot_moves_if_its_day_is_closed_before_it_is_fired(travel, edit, fields, postbox):
    task = on_calendar(fields, "0 9 2 * *", "next")
    travel(2, 10)
    edit(closed=[2])
    travel(3)
    fire(postbox.publish, [task.id])
    assert slots(task) == [at(3)]


def test_a_task_survives_a_calendar_without_working_days(travel, edit, fields, postbox):
    task, ending = on_calendar(fields), on_calendar(fields, ends_at=at(20))
    edit(weekend=WEEK)
    travel(1)
    fire(postbox.publish, [task.id, ending.id])
    assert (reread(task).state, reread(task).next_run_at, reread(ending).state) == ("active", None, "active")
    travel(3, 12)
    save()
    retime()
    assert reread(task).next_run_at == reread(ending).next_run_at == at(4)


def test_a_paused_task_that_an_edit_leaves_without_slots_keeps_the_end_of_its_pause(travel, fields):
    task = on_calendar(fields, "0 9 7 * *", "previous", ends_at=at(6))
    with db.transaction() as session:
        pausing.pause(session, now(), task.id, None, until=at(10))
    save(opened=[7])
    retime()
    assert (reread(task).state, bool(reread(task).resumes_at), reread(task).next_run_at) == ("paused", True, None)


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(4))
def test_random_edits_fire_exactly_the_open_slots(travel, fields, postbox, seed):
    rng = random.Random(seed)
    tasks = [on_calendar(fields, jitter=jitter) for jitter in (timedelta(0), HOUR)]
    closed, expected = [], []
    for day in range(1, 20):
        travel(day, 8)
        if rng.random() < 0.7:
            closed = rng.sample(range(day, day + 4), 2)
        save(closed=closed, weekend=[])
        is_retimed = rng.random() < 0.5
        expected += [] if day in closed else [at(day)]
        travel(day, 11)
        for _ in range(2):
            fire(postbox.publish, [task.id for task in tasks])
            if is_retimed or day not in closed:
                retime()
    assert [[slot.replace(minute=0, second=0, microsecond=0) for slot in slots(task)] for task in tasks] == [
        expected
    ] * 2


@pytest.mark.slow
@pytest.mark.parametrize("on_closed", ["next", "previous"])
@pytest.mark.parametrize("seed", range(3))
def test_random_edits_never_double_a_moved_slot_or_lose_a_postponed_one(travel, fields, postbox, on_closed, seed):
    rng = random.Random(seed)
    tasks = [on_calendar(fields, f"0 9 {day} * *", on_closed) for day in range(3, 12)]
    closed, open_days = [], set()
    for day in range(1, 17):
        for hour in (8, 12):
            travel(day, hour)
            closed = rng.sample(range(1, 15), 7) if rng.random() < 0.5 else closed
            save(closed=closed, weekend=[])
            retime()
            if hour == 8 and day not in closed:
                open_days.add(day)
            travel(day, hour + 1)
            fire(postbox.publish, [task.id for task in tasks])
    days = [[slot.day for slot in slots(task)] for task in tasks]
    assert {day for each in days for day in each} <= open_days
    assert {len(each) for each in days} in ([{1}] if on_closed == "next" else [{1}, {0, 1}])


def test_the_chore_waits_for_a_beat_that_fires_by_the_old_calendar(travel, fields):
    task = on_calendar(fields)
    travel(1)
    with ThreadPoolExecutor() as pool, db.transaction() as beat:
        firing.record_due(beat, now(), [task.id])
        pool.submit(save, closed=[2]).result()
        pool.submit(retime).result()
    assert reread(task).next_run_at == at(2)
    assert "edited_calendars" in work.find_chores()
    retime()
    assert (slots(task), reread(task).next_run_at) == ([at(1)], at(3))
    assert reread(task).version != reread(task).synced_version
    assert "edited_calendars" not in work.find_chores()


def test_a_beat_leaves_a_task_that_it_read_with_an_older_calendar(travel, fields):
    task = on_calendar(fields)
    travel(1, 1)
    save(closed=[2])
    retime()
    torn = reread(task)
    torn.calendar_days = task.calendar_days
    assert planning.plan_all([torn], at(1)).ready == []


@pytest.mark.parametrize("action", ["edit", "delete"])
def test_a_calendar_waits_for_a_task_that_is_being_created(travel, fields, eventually, action):
    def delete():
        with db.transaction() as session:
            calendars.remove(session, "c")

    schedule = {"type": "cron", "expression": "0 9 * * *", "calendar": "c"}
    with ThreadPoolExecutor() as pool:
        with db.transaction() as session:
            task = lifecycle.create(session, now(), fields(schedule=schedule))
            other = pool.submit(delete if action == "delete" else lambda: (save(closed=[1]), retime()))
            waiting = text("SELECT count(*) FROM pg_locks WHERE locktype = 'advisory' AND NOT granted")
            eventually(lambda: session.scalar(waiting))
        assert isinstance(other.exception(), errors.Conflict) == (action == "delete")
    assert reread(task).next_run_at == at(1 if action == "delete" else 2)


def test_a_change_or_a_resume_before_the_chore_keeps_the_opened_slot(travel, fields):
    travel(5, 12)
    changed, paused = on_calendar(fields), on_calendar(fields)
    travel(5, 13)
    save(opened=[6])
    with db.transaction() as session:
        lifecycle.change(session, now(), changed.id, {"max_runs": 5})
        pausing.pause(session, now(), paused.id, None)
        pausing.resume(session, now(), paused.id, "now")
    assert [reread(task).next_run_at for task in (changed, paused)] == [at(6)] * 2


def test_catch_up_and_backfill_leave_out_closed_days(travel, fields, postbox):
    travel(4, 0)
    task = on_calendar(fields, catchup={"policy": "latest", "window": 30 * DAY})
    travel(9, 12)
    fire(postbox.publish, [task.id])
    assert [(run.scheduled_for, run.missed) for run in recorded(task)] == [(at(9), 3)]
    with db.transaction() as session:
        assert upcoming.slots_without_runs(session, now(), reread(task), at(5), at(10)) == [at(5), at(8)]


def test_many_tasks_are_retimed_in_batches(travel, fields):
    schedule = {"type": "cron", "expression": "0 9 * * *", "calendar": "c"}
    with db.transaction() as session:
        db.set_time_limit(session, db.BULK_LIMIT)
        tasks = lifecycle.create_many(session, now(), [fields(schedule=schedule)] * (retiming.BATCH + 1))
    save(closed=[1])
    assert 0 < upkeep.retime_tasks().work <= retiming.BATCH
    retime()
    assert {reread(task).next_run_at for task in tasks} == {at(2)}


def test_the_holidays_are_extended_as_the_years_pass(travel):
    def known_until():
        with db.transaction() as session:
            return calendar_days.known_until(session.scalars(select(Calendar)).one()).year

    save(holidays="DE")
    assert (calendar_renewal.renew_holidays(), known_until()) == (0, 2031)
    travel(400)
    assert (calendar_renewal.renew_holidays(), known_until()) == (1, 2032)


@pytest.mark.slow
def test_no_server_process_imports_the_package_holidays():
    code = """if True:
        import datetime, sys, beat.main, web.main
        from app.tasks.calendars import calendar_days
        print(len(calendar_days.public_days("DE", datetime.datetime.now())["names"]) > 50, "holidays" in sys.modules)
    """
    assert check_output([sys.executable, "-c", code], text=True).split()[-2:] == ["True", "False"]

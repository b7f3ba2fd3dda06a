"""Limits: they apply to the runs of all tasks that name them, for all workers together."""

from datetime import timedelta

import pytest
from sqlalchemy import func, insert, select, update
from support import executor
from support.firing import fire, sweep_all
from support.run_rows import put
from support.stores import poll

from app import clock, db, errors, forecast
from app.dispatch import outbox, publishing
from app.enums import Reason
from app.messages import RunReference
from app.models import Duration, Limit, Node, Run
from app.monitoring import incidents, late_runs
from app.monitoring.statistics import rollups
from app.runs import admission, limits
from app.tasks import lifecycle
from beat.routines.admitter import Admitter

pytestmark = pytest.mark.usefixtures("database")


@pytest.fixture
def waiting(fields, postbox):
    """Return a function that fires tasks with a limit, and returns their runs."""

    def make(count, **changed):
        with db.transaction() as session:
            now = db.now(session)
            task_fields = fields(schedule={"type": "now"}, **({"limit": "crm"} | changed))
            # different slots, so that their order is defined
            slots = [now - timedelta(milliseconds=number) for number in range(count, 0, -1)]
            ids = [lifecycle.create(session, slot, task_fields).id for slot in slots]
        fire(postbox.publish, ids)
        with db.transaction() as session:
            return session.scalars(select(Run).where(Run.task_id.in_(ids)).order_by(Run.scheduled_for)).all()

    return make


def claim(session):
    """Claim the runs that may start now. Return their messages, and the limits that other runs wait for."""
    return outbox.reserve_limited(session, admission.find_waiting(session))


def release():
    """Return the ids of the runs that the limits let start now."""
    with db.transaction() as session:
        return [message.reference.run for message in claim(session)[0]]


def finish(*runs):
    with db.transaction() as session:
        session.execute(
            update(Run).where(Run.id.in_(runs)).values(state="succeeded", started_at=func.now(), finished_at=func.now())
        )


def reread(run):
    with db.transaction() as session:
        return session.scalars(select(Run).where(Run.id == run.id)).one()


def test_runs_above_the_concurrency_wait_until_others_have_ended(waiting, postbox):
    put(concurrency=2)
    runs = waiting(3)
    assert postbox.runs == []
    assert {(run.state, run.waits_for) for run in runs} == {("pending", "limit")}
    first = release()
    assert len(first) == 2
    assert release() == []
    finish(first[0])
    assert len(release()) == 1
    assert release() == []


def test_a_run_without_a_limit_is_sent_immediately(waiting, postbox):
    put(concurrency=1)
    (run,) = waiting(1, limit=None)
    assert postbox.runs == [run.id]
    assert (run.limit, run.waits_for) == (None, None)


def test_waiting_runs_start_by_priority_and_then_by_slot(waiting):
    put(concurrency=1)
    late, urgent = waiting(1, priority=1), waiting(2, priority=9)
    order = []
    for _ in range(3):
        order += release()
        finish(*order)
    assert order == [run.id for run in [*urgent, *late]]


@pytest.mark.usefixtures("frozen_clock")
def test_a_rate_permits_starts_at_equal_intervals(waiting):
    put(per_second=0.5)
    with db.transaction() as session:  # the default of the column uses the real clock
        session.execute(update(Limit).values(next_at=db.now(session)))
    waiting(5)
    for _ in range(2):
        [run] = release()
        finish(run)
        assert release() == []
        with db.transaction() as session:  # as if 10 s had passed, which still permit only one start at once
            session.execute(update(Limit).values(next_at=Limit.next_at - timedelta(seconds=10)))


def release_without_broker(still_clock, *pauses):
    """Release runs after each pause, and let the broker refuse their messages."""
    for seconds in pauses:
        still_clock.advance(seconds)
        with db.transaction() as session:
            messages, _ = claim(session)
        publishing.send_queued(lambda _: [], messages)


def test_late_starts_during_a_broker_outage_delay_the_next_ones(waiting, still_clock):
    put(per_second=2)
    waiting(5)
    release_without_broker(still_clock, 1, 0.5, 0.7)
    starts = [len(sweep_all())]
    for seconds in (0, 0.41, 0.5, 0.1):
        release_without_broker(still_clock, seconds)
        starts.append(len(sweep_all()))
    assert starts == [2, 0, 0, 0, 1]


def test_a_limit_keeps_its_rate_during_a_broker_outage(waiting, still_clock):
    put(per_second=10)
    waiting(8)
    still_clock.advance(5)  # waiting for the limit does not make a start late
    for _ in range(2):
        release_without_broker(still_clock, 0.1, 0.1, 0.1)
        assert len(sweep_all()) >= 3


def test_a_retry_waits_for_the_limit_again(waiting):
    put(concurrency=1)
    retry = {"max_attempts": 2, "backoff": timedelta(0), "backoff_max": timedelta(0), "jitter": False}
    first, second = waiting(2, retry=retry)
    assert release() == [first.id]
    reference = RunReference(task=first.task_id, run=first.id, slot=first.scheduled_for, attempt=1)
    assert executor.claim(reference, "one@host")
    with db.transaction() as session:
        executor.fail(session, reference, Reason.ERROR, {"type": "Broken"})
    assert release() == [second.id]
    with db.transaction() as session:
        assert outbox.reserve_retries(session) == []
    assert reread(first).waits_for == "limit"
    assert release() == []
    finish(second.id)
    assert release() == [first.id]
    assert reread(first).attempt == 2


@pytest.mark.parametrize(
    ("before", "after", "released"),
    [({"concurrency": 1}, {"concurrency": 3}, 2), ({"per_second": 0.01}, {"per_second": 50}, 1)],
    ids=["concurrency", "rate"],
)
def test_a_raised_limit_applies_to_waiting_runs_at_once(waiting, before, after, released):
    put(**before)
    waiting(4)
    assert len(release()) == 1
    put(**after)
    assert len(release()) >= released  # the new rate permits more with each 20 ms


def test_a_rate_permits_starts_after_the_clock_was_ahead(waiting):
    put(per_second=10)
    waiting(2)
    with db.transaction() as session:
        session.execute(update(Limit).values(next_at=func.now() + timedelta(hours=1)))
    assert len(release()) == 1


def test_deleting_a_limit_releases_its_runs(waiting):
    put(concurrency=1)
    waiting(4)
    assert len(release()) == 1
    with db.transaction() as session:
        limits.remove(session, db.now(session), "crm")
    assert len(release()) == 3


def change(run, **fields):
    with db.transaction() as session:
        lifecycle.change(session, db.now(session), run.task_id, fields)


def test_waiting_runs_use_the_limit_that_their_task_has_now(waiting):
    put(concurrency=1)
    put("other", concurrency=1)
    first, moved, freed = waiting(3)
    assert release() == [first.id]
    change(moved, limit="other")
    change(freed, limit=None)
    assert release() == [moved.id]
    freed = reread(freed)
    assert (freed.state, freed.waits_for, freed.limit) == ("pending", None, None)
    assert freed.limited_for > timedelta(0)


def test_waiting_runs_use_the_priority_that_their_task_has_now(waiting):
    put(concurrency=1)
    *_, last = waiting(3)
    change(last, priority=9)
    assert release() == [last.id]


def test_a_task_keeps_a_deleted_limit_but_no_other_task_can_use_it(create, fields):
    put()
    task = create(limit="crm")
    with db.transaction() as session:
        limits.remove(session, db.now(session), "crm")
        lifecycle.change(session, db.now(session), task.id, {"limit": "crm", "args": [1]})
        with pytest.raises(errors.Invalid) as caught:
            lifecycle.create(session, db.now(session), fields(limit="crm"))
    assert "Unknown limit 'crm'" in caught.value.errors["limit"][0]


def test_waiting_for_a_limit_is_not_lateness(waiting):
    put(concurrency=1)
    first, second = waiting(2)
    minute = timedelta(minutes=1)
    with db.transaction() as session:  # as if both had been due a minute ago
        for column in (Run.scheduled_for, Run.fired_at):
            session.execute(update(Run).values({column: column - minute}))
    release()
    finish(first.id)
    with db.transaction() as session:
        rollups.reopen(session, [run.scheduled_for - minute for run in (first, second)])
        rollups.update(session, db.now(session))
        late_runs.find_late(session, db.now(session))
        assert incidents.open_counts(session)["late"] == 0
        assert rollups.punctuality(session, db.now(session), timedelta(hours=1)).share == 1
    assert reread(first).limited_for > minute


def test_two_admitters_at_once_do_not_exceed_a_limit(waiting):
    put(concurrency=1)
    waiting(2)
    with db.transaction() as one, db.transaction() as other:
        assert len(claim(one)[0]) == 1
        assert claim(other) == ([], {"crm": 0})
    assert release() == []


def test_a_limit_is_checked_again_when_it_permits_the_next_start(waiting, postbox, statements):
    put(per_second=0.1)
    waiting(2)
    admitter = Admitter(postbox)
    admitter.check(["crm"])
    began = clock.monotonic()
    admitter.step()
    assert len(postbox.runs) == 1
    admitter.step()
    assert began + 9 < admitter.next_checks["crm"] < clock.monotonic() + 11
    with statements() as executed:
        admitter.step()
    assert not executed


def test_a_full_limit_is_checked_until_a_run_has_ended(waiting, postbox, still_clock):
    put(concurrency=1)
    waiting(2)
    admitter = Admitter(postbox)
    admitter.check(["crm"])
    admitter.step()
    still_clock.advance(0.1)
    admitter.step()
    assert len(postbox.runs) == 1
    finish(*postbox.runs)
    still_clock.advance(0.1)
    admitter.step()
    assert len(postbox.runs) == 2
    assert admitter.next_checks == {}, "no third run waits"


def test_the_thread_of_the_admitter_sends_each_next_run_without_a_chore(waiting, postbox):
    put(concurrency=1)
    runs = waiting(3)
    admitter = Admitter(postbox)
    admitter.start()
    try:
        admitter.check(["crm"])
        for run in runs:
            poll(lambda run=run: run.id in postbox.runs)
            finish(run.id)
    finally:
        admitter.stop()
        admitter.join()
    assert postbox.runs == [run.id for run in runs]


def test_a_full_limit_is_not_checked_while_no_run_waits(waiting, postbox):
    """Another beat may have started the last run, which may take hours."""
    put(concurrency=1)
    waiting(1)
    assert len(release()) == 1
    admitter = Admitter(postbox)
    admitter.check(["crm"])
    admitter.step()
    assert admitter.next_checks == {}


@pytest.mark.usefixtures("frozen_clock")
def test_a_busy_receiver_pauses_the_limit_and_the_attempt_does_not_count(waiting):
    put(concurrency=1)
    first, _ = waiting(2)
    assert release() == [first.id]
    reference = RunReference(task=first.task_id, run=first.id, slot=first.scheduled_for, attempt=1)
    assert executor.claim(reference, "one@host")
    with db.transaction() as session:
        state = executor.fail(session, reference, Reason.BUSY, {"type": "ReceiverBusy"}, retry_after=30)
    assert state == "retrying"
    assert release() == []
    with db.transaction() as session:
        [limit] = limits.usage(session)
        assert timedelta(seconds=25) < limit.paused_until - db.now(session) <= timedelta(seconds=30)
    put(concurrency=1)
    assert len(release()) == 1, "saving the limit ends the pause"


def test_the_forecast_shows_how_long_a_burst_waits_for_its_limit(fields):
    put(per_second=50)
    put("slow", concurrency=2)
    with db.transaction() as session:
        now = db.now(session)
        noon = (now + timedelta(hours=2)).replace(minute=0, second=0, microsecond=0)
        daily = {"type": "once", "at": noon.isoformat()}
        db.set_time_limit(session, db.BULK_LIMIT)
        lifecycle.create_many(session, now, [fields(schedule=daily, limit="crm") for _ in range(2000)])
        tasks = lifecycle.create_many(session, now, [fields(schedule=daily, limit="slow") for _ in range(30)])
        pace = {"target": "debug.echo", "seconds": 4.0, "runs": 8, "newest": now, "computed_at": now}
        session.execute(insert(Duration), [{"task_id": task.id, **pace} for task in tasks])
    [fast, slow] = forecast.current(db.transaction).bursts
    assert (fast.limit, fast.since, fast.until, fast.runs) == ("crm", noon, noon + timedelta(seconds=40), 2000)
    assert (slow.limit, slow.since, slow.until, slow.runs) == ("slow", noon, noon + timedelta(seconds=60), 30)


def test_the_forecast_does_not_count_runs_as_late_that_wait_for_their_limit(fields):
    put()
    with db.transaction() as session:
        now = db.now(session)
        noon = (now + timedelta(hours=2)).replace(minute=0, second=0, microsecond=0)
        workers = {"queues": ["default"], "processes": 4, "most": 4}
        session.add(Node(kind="worker", name="w", started_at=now, seen_at=now, details=workers))
        daily = {"type": "once", "at": noon.isoformat()}
        tasks = lifecycle.create_many(session, now, [fields(schedule=daily, limit="crm") for _ in range(30)])
        pace = {"target": "debug.echo", "seconds": 4.0, "runs": 8, "newest": now, "computed_at": now}
        session.execute(insert(Duration), [{"task_id": task.id, **pace} for task in tasks])

    def late():
        return sum(sum(queue.late_runs) for queue in forecast.current(db.transaction).queues)

    assert late() > 10
    put(concurrency=2)
    assert late() == 0


def test_the_forecast_shows_how_long_the_current_runs_wait_for_their_limit(waiting):
    put(per_second=0.2)
    waiting(95)
    [burst] = forecast.current(db.transaction).bursts
    assert (burst.limit, burst.runs) == ("crm", 95)
    assert burst.until - burst.since == timedelta(seconds=95 / 0.2)

"""A jump of the time of day, as after a sleep, neither stops a healthy run nor keeps a dead one open."""

from contextlib import suppress
from datetime import timedelta

import pytest
from sqlalchemy import select, text
from support.system.beat import Beat
from support.system.connected_app import QUEUE

from app import db, errors
from app.enums import NodeKind
from app.models import Run
from app.monitoring import nodes
from app.runs.attempts import backstop
from app.tasks.system import canary

HOUR = 3600
TIMEOUT = 40
DEADLINE = TIMEOUT + backstop.GRACE.total_seconds()
STEP = 2.5

both_directions = pytest.mark.parametrize("seconds", [HOUR, -HOUR])


def start(system, duration, **fields):
    """Return a task whose run has been executing for 10 s."""
    for worker in system.workers:
        worker.durations["debug.echo"] = duration
    task = system.create(timeout=TIMEOUT, **fields)
    system.run_for(10, STEP)
    assert outcome(system, task) == ("running", 1, None)
    return task


def outcome(system, task):
    [run] = system.runs(task)
    return run["state"], run["attempt"], run["error"] and run["error"]["type"]


def assert_overrun_after(system, task, seconds, *jumps):
    """After a jump backwards, an attempt may get its whole timeout again."""
    system.run_for(seconds - 2 * STEP, STEP)
    assert outcome(system, task) == ("running", 1, None)
    latest = DEADLINE if min(jumps, default=0) < 0 else seconds
    system.run_for(latest - seconds + 4 * STEP, STEP)
    assert outcome(system, task) == ("failed", 1, "TimeoutOverrun")


def restart_beats(system):
    for beat in system.beats:
        beat.close()
        beat.start()


@pytest.fixture
def second_beat(system):
    system.beats.append(Beat(0))
    system.settle()


def test_a_job_finishes_after_a_sleep(system):
    system.worker.durations["debug.echo"] = 60
    task = system.create()
    system.run_for(10, STEP)
    system.clock.jump(HOUR)
    system.ended(task, within=60, step=STEP)
    assert outcome(system, task) == ("succeeded", 1, None)
    [run] = system.runs(task)
    assert run["started_at"] < system.clock.at(-HOUR)


@pytest.mark.thorough
@pytest.mark.parametrize(
    "jumps", [[HOUR], [-HOUR], [20], [400 * 24 * HOUR], [-HOUR, HOUR], [HOUR, -HOUR], [HOUR, HOUR]], ids=str
)
def test_a_stuck_attempt_ends_after_the_same_time_awake(system, jumps):
    task = start(system, HOUR)
    for seconds in jumps:
        system.clock.jump(seconds)
        system.run_for(STEP, STEP)
    assert_overrun_after(system, task, DEADLINE - 10 - STEP * len(jumps), *jumps)


@pytest.mark.slow
@both_directions
def test_a_beat_that_starts_after_the_jump_notices_it(system, seconds):
    task = start(system, HOUR)
    system.clock.jump(seconds)
    restart_beats(system)
    assert_overrun_after(system, task, DEADLINE - 10, seconds)


@pytest.mark.slow
@both_directions
@pytest.mark.usefixtures("second_beat")
def test_two_beats_count_a_jump_once(system, seconds):
    task = start(system, HOUR)
    system.clock.jump(seconds)
    assert_overrun_after(system, task, DEADLINE - 10, seconds)


@pytest.mark.slow
@both_directions
@pytest.mark.usefixtures("second_beat")
def test_a_frozen_beat_does_not_count_a_jump_again_that_another_beat_has_counted(system, seconds):
    task = start(system, HOUR)
    system.clock.jump(seconds)
    system.beats[1].step()
    system.beats[1].close()
    system.advance(5)
    assert_overrun_after(system, task, DEADLINE - 10, seconds)


@pytest.mark.thorough
@pytest.mark.parametrize("sleep", [0, HOUR])
def test_probes_that_a_crash_of_postgresql_has_lost_do_not_count_as_a_sleep(system, sleep):
    task = start(system, HOUR)
    with db.transaction() as session:
        session.execute(text("UPDATE write_probe SET written_at = written_at - interval '8 s'"))
    system.clock.jump(sleep)
    system.beat.contact.check()
    with db.transaction() as session:
        time_limit = session.scalar(select(Run.time_limit).where(Run.task_id == task["id"]))
    assert time_limit == timedelta(seconds=TIMEOUT + sleep)


@pytest.mark.thorough
@pytest.mark.usefixtures("second_beat")
def test_a_small_jump_backwards_that_another_beat_has_counted_shortens_no_timeout_twice(system):
    task = start(system, HOUR)
    system.clock.jump(-8)
    system.beats[1].contact.check()
    system.advance(5)
    system.beat.contact.check()
    with db.transaction() as session:
        time_limit = session.scalar(select(Run.time_limit).where(Run.task_id == task["id"]))
    assert time_limit >= timedelta(seconds=TIMEOUT - 8)


@pytest.mark.slow
@pytest.mark.parametrize("shard_count", [2])
def test_each_shard_moves_its_own_deadlines(system):
    task = start(system, HOUR, shard=1)
    system.clock.jump(HOUR)
    assert_overrun_after(system, task, DEADLINE - 10)


@pytest.mark.thorough
def test_restarts_of_the_beat_do_not_keep_a_stuck_attempt_open(system):
    task = start(system, HOUR)
    for _ in range(2):
        restart_beats(system)
        system.run_for(35, STEP)
    assert outcome(system, task) == ("failed", 1, "TimeoutOverrun")


@pytest.mark.thorough
@both_directions
def test_an_attempt_that_starts_before_a_beat_has_noticed_the_jump_keeps_its_deadline(system, seconds):
    system.worker.durations["debug.echo"] = HOUR
    task = system.create(timeout=TIMEOUT)
    system.tick()
    system.clock.jump(seconds)
    system.work()
    assert outcome(system, task) == ("running", 1, None)
    assert_overrun_after(system, task, DEADLINE)


@pytest.mark.thorough
def test_a_run_of_a_batch_may_start_after_the_sleep_with_a_time_from_before_it(system):
    """A worker adds its monotonic time to the time of the claim."""
    task = start(system, HOUR)
    with db.transaction() as session:
        session.execute(text("UPDATE runs SET attempt_started_at = NULL WHERE state = 'running'"))
    started_at = system.clock.now()
    system.clock.jump(HOUR)
    system.settle()
    with db.transaction() as session:
        session.execute(text("UPDATE runs SET attempt_started_at = :at WHERE state = 'running'"), {"at": started_at})
    assert_overrun_after(system, task, DEADLINE)


@pytest.mark.slow
def test_a_shortened_timeout_does_not_stop_an_attempt_after_a_sleep(system):
    task = start(system, HOUR)
    system.patch(f"/tasks/{task['id']}", timeout=1)
    system.clock.jump(HOUR)
    assert_overrun_after(system, task, DEADLINE - 10)


@pytest.mark.slow
@pytest.mark.real_timeouts
def test_a_locked_run_does_not_keep_a_beat_from_moving_the_other_deadlines(system):
    system.worker.durations["debug.echo"] = HOUR
    locked = system.create(timeout=TIMEOUT)
    system.settle()
    task = start(system, HOUR)
    with db.shard_engines().default.begin() as other:
        other.execute(text("SET LOCAL idle_in_transaction_session_timeout = 0"))
        assert other.execute(select(Run.id).where(Run.task_id == locked["id"]).with_for_update()).all()
        system.clock.jump(HOUR)
        system.beat.contact.check()
    assert_overrun_after(system, task, DEADLINE - 10)


@pytest.fixture
def slow_updates(system):
    """Let each update of more than 200 runs end as it does at the statement timeout."""
    with db.transaction() as session:
        session.connection().exec_driver_sql("""
            CREATE FUNCTION cancel_update() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
                IF (SELECT count(*) FROM changed) > 200 THEN RAISE query_canceled; END IF;
                RETURN NULL;
            END $$;
            CREATE TRIGGER cancel_update AFTER UPDATE ON runs REFERENCING NEW TABLE AS changed
                EXECUTE FUNCTION cancel_update()
        """)
    yield
    with db.transaction() as session:
        session.execute(text("DROP FUNCTION cancel_update CASCADE"))


@pytest.mark.thorough
@pytest.mark.usefixtures("slow_updates")
def test_a_beat_regains_its_contact_although_moving_all_deadlines_takes_too_long(system):
    start(system, HOUR)
    with db.transaction() as session:
        session.execute(
            text("""
                INSERT INTO runs SELECT copy.* FROM runs, generate_series(1, 300) AS number, jsonb_populate_record(
                    runs, jsonb_build_object('id', gen_random_uuid(), 'scheduled_for', scheduled_for + number * :step)
                ) AS copy
                WHERE runs.state = 'running'
            """),
            {"step": timedelta(milliseconds=1)},
        )
    system.clock.jump(HOUR)
    for _ in range(5):
        with suppress(errors.TimedOut):
            system.beat.contact.check()
    system.beat.contact.check()


@pytest.mark.parametrize(("seconds", "within"), [(-1500, 35), (-20, 55), (HOUR, 35)])
def test_after_a_power_loss_with_a_wrong_clock_the_interrupted_run_is_repeated(system, seconds, within):
    task = start(system, HOUR)
    system.worker.kill()
    system.clock.jump(seconds)
    restart_beats(system)
    system.add_worker()
    system.ended(task, within=within, step=STEP)
    assert outcome(system, task) == ("succeeded", 2, None)


@pytest.mark.thorough
def test_a_run_is_repeated_if_its_worker_dies_after_the_clock_was_set_back(system):
    task = start(system, HOUR)
    system.clock.jump(-HOUR)
    system.run_for(5, STEP)
    system.worker.kill()
    system.add_worker()
    system.ended(task, within=40, step=STEP)
    assert outcome(system, task) == ("succeeded", 2, None)


@pytest.mark.thorough
def test_a_long_attempt_keeps_its_long_lease_after_the_clock_was_set_back(system):
    task = start(system, 35)
    system.clock.jump(-HOUR)
    system.run_for(7.5, STEP)
    system.worker.is_silent = True
    system.run_for(10, STEP)
    system.worker.is_silent = False
    system.ended(task, step=STEP)
    assert outcome(system, task) == ("succeeded", 1, None)


@pytest.mark.thorough
def test_the_last_heartbeat_of_an_idle_worker_does_not_end_its_next_attempt(system):
    system.ended(start(system, 15), step=STEP)
    system.clock.jump(-HOUR)
    system.run_for(35, STEP)
    task = system.create()
    system.tick()
    assert system.work()  # claims the run, and sends no heartbeat yet
    system.advance(1)
    system.tick()
    assert outcome(system, task) == ("running", 1, None)


@pytest.mark.thorough
@pytest.mark.parametrize("target", ["debug.echo", "shop.note"])
def test_a_run_starts_whose_message_was_lost_before_the_clock_was_set_back(system, target):
    system.add_app()
    task = system.create(target=target, args=["lost"])
    system.tick()
    system.broker.lose(QUEUE if target == "shop.note" else "default")
    system.clock.jump(-HOUR)
    system.ended(task, within=20)
    assert outcome(system, task) == ("succeeded", 1, None)


@pytest.mark.thorough
def test_a_retry_does_not_wait_for_a_clock_that_was_set_back(system):
    task = system.create(target="debug.fail", retry={"max_attempts": 2, "backoff": 20, "jitter": False})
    system.run_for(5, STEP)
    system.clock.jump(-HOUR)
    system.run_for(10, STEP)
    assert outcome(system, task)[:2] == ("retrying", 1)
    system.run_for(10, STEP)
    assert outcome(system, task)[:2] == ("failed", 2)


@pytest.mark.thorough
def test_a_dead_worker_is_absent_after_the_clock_was_set_back(system):
    system.worker.kill()
    system.clock.jump(-HOUR)
    system.run_for(nodes.MAX_SILENCE / timedelta(seconds=1) + STEP, STEP)
    with db.transaction() as session:
        assert nodes.present(session, NodeKind.WORKER, db.now(session)) == []


class TestOtherApps:
    pytestmark = pytest.mark.thorough

    @pytest.fixture(autouse=True)
    def first_canary(self, system):
        """Until a canary has run, no silence of an app counts."""
        system.run_for(canary.INTERVAL.total_seconds(), STEP)

    @both_directions
    def test_a_job_of_a_connected_app_finishes_although_its_next_heartbeat_is_late(self, system, seconds):
        app = system.add_app()
        task = system.create(target="shop.note", args=["once", 70])
        system.run_for(10, STEP)
        system.clock.jump(seconds)
        app.is_silent = True
        system.run_for(30, STEP)
        app.is_silent = False
        system.ended(task, within=40, step=STEP)
        assert outcome(system, task) == ("succeeded", 1, None)
        assert app.notes == ["once"]

    @both_directions
    def test_the_run_of_a_dead_app_is_lost(self, system, seconds):
        app = system.add_app()
        task = system.create(target="shop.note", args=["twice", 200])
        system.run_for(10, STEP)
        app.is_silent = True
        system.clock.jump(seconds)
        successor = system.add_app()
        system.run_until(lambda: successor.notes, within=80, step=STEP)
        assert outcome(system, task) == ("running", 2, None)

    @both_directions
    def test_an_app_that_is_not_connected_has_the_same_time_for_its_answer(self, system, seconds):
        task = system.create(target="shop.note", args=["unanswered"], timeout=10)
        system.run_for(5, STEP)
        system.clock.jump(seconds)
        system.run_for(45, STEP)
        assert outcome(system, task) == ("queued", 1, None)
        system.ended(task, within=60, step=STEP)
        assert outcome(system, task) == ("failed", 1, "ExternalTaskTimeout")

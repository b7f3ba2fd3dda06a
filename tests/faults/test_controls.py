"""Controls of the checker: each test causes a fault on purpose, and the checker must find it.

Four use Punctual's code with one part removed, two use stock Celery with stock RedBeat.
"""

import os
import signal
import subprocess
import sys
from datetime import UTC, datetime, timedelta
from urllib.parse import urlsplit
from uuid import uuid4

import psutil
import psycopg
import pytest
import redis
from kombu import Connection
from support.stores import GIVEN, ROOT, need, new_database, poll

from app.dispatch import publishing
from drill import checker, expected_slots, recorder, run_records, stock_redbeat, tcp_proxy
from drill.history import Answer, Call, History, Operation
from drill.violations import Violation

TASKS = 5
"""The number of tasks in each test."""


def now():
    return datetime.now(UTC)


def registered(name, at, requested_at, answered_at=None):
    """Return the history of a one-time task."""
    return Call(
        task=name,
        operation=Operation.REGISTER,
        requested_at=requested_at,
        answered_at=answered_at or now(),
        answer=Answer.ACKNOWLEDGED,
        schedule={"type": "once", "at": at.isoformat()},
    )


class Courier:
    """Replaces the broker and a worker: published runs are claimed, executed and recorded here.

    `drops` is the number of messages to lose, `holds` the number to keep until `deliver` is called.
    """

    def __init__(self, drops=0, holds=0):
        self.drops = drops
        self.held = []
        self.holds = holds

    def publish(self, batch):
        for message in batch:
            if self.drops:
                self.drops -= 1
            elif self.holds:
                self.holds -= 1
                self.held.append(message)
            else:
                self.deliver(message)
        return list(batch)

    def deliver(self, message):
        from support import executor  # noqa: PLC0415 - only after the environment stands

        from workers.targets import http  # noqa: F401, PLC0415 - registers the target

        executor.execute([message], "control")


class Scene:
    """A few one-time tasks that Punctual creates, fires and executes, and the verdict of the checker about them."""

    def __init__(self, database, seen, fields):
        self.database = database
        self.seen = seen
        self.fields = fields
        self.prefix = f"control-{uuid4().hex[:8]}-"
        self.calls = []
        self.ids = []

    def register(self, at):
        from app import db  # noqa: PLC0415
        from app.tasks import lifecycle  # noqa: PLC0415

        for number in range(TASKS):
            name, requested_at = f"{self.prefix}{number}", now()
            kwargs = {"url": self.seen.url, "method": "POST", "json": {"task": name}}
            schedule = {"type": "once", "at": at.isoformat()}
            fields = self.fields(name=name, target="http.request", kwargs=kwargs, schedule=schedule)
            with db.transaction() as session:
                self.ids.append(lifecycle.create(session, db.now(session), fields).id)
            self.calls.append(registered(name, at, requested_at))

    def fire(self, courier):
        from support.firing import fire  # noqa: PLC0415 - as above

        assert len(fire(courier.publish, self.ids).runs) == TASKS

    def verdict(self, until=None):
        until = until or now()
        starts = self.seen.starts(self.prefix)
        rows = run_records.read(self.database, self.prefix)
        slots = expected_slots.slots(History(calls=tuple(self.calls)), until + timedelta(minutes=1))
        return checker.check(slots, rows, starts, until=until)


@pytest.fixture(scope="module")
def seen(tmp_path_factory):
    with recorder.running(tmp_path_factory.mktemp("controls") / "starts.jsonl") as running:
        yield running


@pytest.fixture(scope="module")
def own_database(template):
    """A separate database for these tests. Punctual's code in this process uses it meanwhile."""
    import workers.targets.http  # noqa: F401, PLC0415 - takes seconds, which no slot is to wait for

    with new_database(f"punctual_controls_{os.getpid()}", template) as url, pytest.MonkeyPatch.context() as patch:
        _forget()
        patch.setenv("DATABASE_URL", url)
        patch.setenv("PUNCTUAL_HTTP_ALLOW_PRIVATE", "on")
        with psycopg.connect(plain(url)) as connection:
            connection.execute("INSERT INTO targets VALUES ('http.request', 'default', '(url)', 'Calls a URL.', now())")
        yield url
        _forget()


def _forget():
    """Read the settings and open connections again at the next use."""
    from app import db, settings  # noqa: PLC0415

    if db.engines.cache_info().currsize:
        db.engines().dispose()
    for cached in (settings.load, db.engines):
        cached.cache_clear()


def plain(url):
    return url.replace("postgresql+psycopg://", "postgresql://")


@pytest.fixture
def scene(own_database, seen, fields):
    return Scene(own_database, seen, fields)


def test_without_a_fault_the_checker_finds_nothing(scene):
    scene.register(now())
    scene.fire(Courier())
    # the tasks have ended, so there is nothing to wait for
    verdict = scene.verdict(until=now() + timedelta(seconds=11))
    assert verdict.violations == ()
    assert verdict.on_time == verdict.slots == TASKS


def test_with_the_sweep_of_a_worker_a_dropped_message_is_no_violation(scene):
    from support.firing import sweep_and_return  # noqa: PLC0415

    scene.register(now())
    scene.fire(Courier(drops=1))
    assert len(scene.seen.starts(scene.prefix)) == TASKS - 1
    Courier().publish(sweep_and_return())
    verdict = scene.verdict(until=now() + timedelta(seconds=11))
    assert verdict.violations == ()
    assert verdict.on_time == TASKS


def test_without_the_sweep_a_dropped_message_is_reported_as_lost(scene):
    scene.register(now())
    scene.fire(Courier(drops=1))
    verdict = scene.verdict(until=now() + timedelta(seconds=11))
    assert verdict.counts == {Violation.LOST: 1}
    assert "its run is queued" in verdict.violations[0]
    assert not verdict.valid


COPY = """
INSERT INTO runs (id, task_id, scheduled_for, task_name, target, queue, trigger, missed, state, attempt, fired_at)
SELECT gen_random_uuid(), task_id, scheduled_for, task_name, target, queue, trigger, missed, 'pending', 1,
       fired_at - interval '1 minute'
FROM runs WHERE task_name = %s
"""


def test_without_the_unique_constraint_a_slot_is_reported_as_recorded_and_executed_twice(scene, own_database):
    from app import db  # noqa: PLC0415
    from app.dispatch import outbox  # noqa: PLC0415

    scene.register(now())
    scene.fire(Courier())
    with psycopg.connect(plain(own_database), autocommit=True) as connection:
        with pytest.raises(psycopg.errors.UniqueViolation):
            connection.execute(COPY, [f"{scene.prefix}0"])
        connection.execute("ALTER TABLE runs DROP CONSTRAINT uq_runs_task_slot")
        connection.execute(COPY, [f"{scene.prefix}0"])
        with db.transaction() as session:
            batch = outbox.reserve_pending(session)
        publishing.send(Courier().publish, batch)
        verdict = scene.verdict(until=now() + timedelta(seconds=11))
        connection.execute("DELETE FROM runs WHERE task_name = %s", [f"{scene.prefix}0"])
        connection.execute("ALTER TABLE runs ADD CONSTRAINT uq_runs_task_slot UNIQUE (task_id, scheduled_for)")
    assert verdict.counts == {Violation.RECORDED_TWICE: 1, Violation.EXECUTED_TWICE: 1}
    assert not verdict.valid


def test_a_delay_of_eleven_seconds_is_reported_as_late(scene):
    scene.register(now())
    courier = Courier(holds=1)
    scene.fire(courier)
    poll(lambda: now() > scene.calls[-1].answered_at + timedelta(seconds=11), within=20)
    for message in courier.held:
        courier.deliver(message)
    verdict = scene.verdict()
    assert verdict.counts == {Violation.LATE: 1}
    assert 11 <= verdict.worst < 20
    assert not verdict.valid


def test_a_start_before_its_time_is_reported_as_early(scene):
    from app import db  # noqa: PLC0415
    from app.dispatch import firing  # noqa: PLC0415

    scene.register(now() + timedelta(seconds=30))
    with db.transaction() as session:  # as if the clock were half a minute ahead
        fired = firing.record_due(session, now() + timedelta(seconds=31), scene.ids)
    publishing.send(Courier().publish, fired.messages()[:1])
    verdict = scene.verdict()
    assert verdict.counts == {Violation.EARLY: 1}
    assert not verdict.valid


class Stock:
    """The worker and the beats of stock Celery. The beats use a proxy for the broker.

    Beats that share a Redis database have one leader.
    """

    def __init__(self, logs):
        self.logs = logs
        self.pause_file = logs / "pause"
        self.link, self.over_link = tcp_proxy.server(GIVEN["BROKER_URL"])
        self.shared, self.own = (urlsplit(GIVEN["REDIS_URL"])._replace(path=path).geturl() for path in ("/7", "/8"))
        self.processes = {}

    def start(self, name, broker, redis_url, *options):
        env = os.environ | {"STOCK_REDIS_URL": redis_url, "STOCK_BROKER_URL": broker}
        env["STOCK_PAUSE_FILE"] = str(self.pause_file)
        del env["BROKER_URL"]  # Celery's command would use it instead of the broker of the app
        command = [sys.executable, "-m", "celery", "-A", "drill.stock_redbeat", *options, "--loglevel=INFO"]
        with (self.logs / f"{name}.log").open("wb") as log:
            self.processes[name] = subprocess.Popen(command, cwd=ROOT, env=env, stdout=log, stderr=log)

    def start_worker(self):
        self.empty()
        self.start("worker", GIVEN["BROKER_URL"], self.own, "worker", "--pool=solo", "--without-mingle")

    def stop_all(self):
        for process in self.processes.values():
            process.kill()  # also a process that is paused or waits for the broker
        for process in self.processes.values():
            process.wait()
        self.link.close()
        self.empty()

    def empty(self):
        for url in (self.shared, self.own):
            with redis.Redis.from_url(url) as client:
                client.flushdb()
        with Connection(GIVEN["BROKER_URL"]) as connection:
            connection.default_channel.queue_delete("stock")

    def start_beats(self, redis_url, *names):
        """Start beats, and wait until one of them is the leader and the others are standbys."""
        for name in names:
            self.start(name, self.over_link, redis_url, "beat")
        poll(lambda: all(self.said(name, "beat: Starting") for name in names), within=30)
        poll(lambda: any(self.said(name, "Acquired lock") for name in names), within=30)

    def paused(self):
        """Return the beat that has paused itself, or None."""
        living = (process for process in self.processes.values() if process.poll() is None)
        return next((each for each in living if psutil.Process(each.pid).status() == psutil.STATUS_STOPPED), None)

    def expire_lock(self, redis_url):
        with redis.Redis.from_url(redis_url) as client:
            assert client.pexpire(stock_redbeat.LOCK_KEY, 1)

    def said(self, name, text):
        return text in (self.logs / f"{name}.log").read_text()

    def add_entries(self, redis_url, url, count):
        """Add entries that are due now. Return the prefix of their names, and their history."""
        prefix, app = f"stock-{uuid4().hex[:8]}-", stock_redbeat.make(None, redis_url)
        calls = []
        due = now().replace(microsecond=0)
        for number in range(count):
            stock_redbeat.enter(app, f"{prefix}{number}", url, due, every=3600)
            calls.append(registered(f"{prefix}{number}", due, requested_at=due, answered_at=due))
        return prefix, History(calls=tuple(calls))


@pytest.fixture(scope="module")
def starting(tmp_path_factory):
    """The processes of stock Celery, or None without RabbitMQ."""
    if not (GIVEN["BROKER_URL"] or "").startswith("amqp"):
        yield None
        return
    stock = Stock(tmp_path_factory.mktemp("stock"))
    stock.start_worker()
    yield stock
    stock.stop_all()


@pytest.fixture
def stocked(starting):
    need("RabbitMQ: set TEST_BROKERS to an amqp:// address", there=starting)
    poll(lambda: starting.said("worker", " ready."), within=30)
    return starting


def judge(seen, prefix, history):
    until = now() + timedelta(seconds=11)  # the entries are next due in an hour, so there is nothing to wait for
    slots = expected_slots.slots(history, until + timedelta(minutes=1))
    rows, starts = stock_redbeat.ledger(slots, seen.starts(prefix))
    return checker.check(slots, rows, starts, until=until)


def test_stock_redbeat_whose_leader_is_paused_is_reported_as_executing_twice(seen, stocked):
    count = 50
    prefix, history = stocked.add_entries(stocked.shared, seen.url, count)
    stocked.pause_file.touch()
    stocked.start_beats(stocked.shared, "one", "other")
    leader = poll(stocked.paused, within=30)  # it has read all entries, and has sent the first one
    stocked.expire_lock(stocked.shared)
    poll(lambda: len(seen.starts(prefix)) >= count, within=30)  # the standby sends the others
    leader.send_signal(signal.SIGCONT)
    poll(lambda: len(seen.starts(prefix)) >= 2 * count - 1, within=30)
    poll(lambda: leader.poll() is not None, within=20)  # stock RedBeat exits when it notices the loss of its lock
    verdict = judge(seen, prefix, history)
    print(f"\nstock, a leader paused past its lock: {verdict.doubled} of {count} executed twice")
    assert verdict.counts[Violation.EXECUTED_TWICE] >= count - 1
    assert not verdict.valid


def test_stock_redbeat_without_rabbitmq_is_reported_as_losing_slots(seen, stocked):
    def wait_for_a_call():
        prefix, _ = stocked.add_entries(stocked.own, seen.url, 1)
        poll(lambda: seen.starts(prefix), within=30)

    stocked.start_beats(stocked.own, "alone")
    wait_for_a_call()
    with stocked.link.cut():
        prefix, history = stocked.add_entries(stocked.own, seen.url, 1)
        poll(lambda: stocked.said("alone", "Message Error"), within=30)
    wait_for_a_call()  # so the beat has recovered, and has nothing older to send
    verdict = judge(seen, prefix, history)
    print(f"\nstock, RabbitMQ away: {verdict.lost} of {verdict.slots} lost")
    assert verdict.counts == {Violation.LOST: 1}
    assert not verdict.valid

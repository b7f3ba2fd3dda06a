"""A call that an app's beat has not sent stays due, and is then sent once. The clock starts at 12:00."""

import subprocess
from datetime import timedelta

import kombu
import pytest
import redis
from celery import beat
from celery.schedules import crontab, schedule
from kombu import pools
from support.stores import GIVEN, need, poll
from support.system import broker
from support.system.app_beat import Follower, OneOff, OrdinaryBeat, Shop
from support.system.connected_app import QUEUE

from drill import servers

ALL = ("web", "beats", "workers")

AT_60 = crontab(minute=1, hour=12)

FULL = redis.OutOfMemoryError("command not allowed when used memory > 'maxmemory'.")


class AlreadyQueued(Exception):
    """The exception of celery-once."""


class OnlyAt60(schedule):
    def is_due(self, _last_run_at):
        return (self.now().minute, self.now().second) == (1, 0), 1


class Swallowing(beat.PersistentScheduler):
    def apply_entry(self, entry, **_):
        try:
            self.app.send_task(entry.task, entry.args, **entry.options)
        except Exception:
            self.logger.exception("not sent")


class Raising(beat.PersistentScheduler):
    """Calls the functions of two settings around each call."""

    def apply_async(self, entry, **options):
        self.app.conf.get("before", repr)(entry)
        super().apply_async(entry, **options)
        self.app.conf.get("after", repr)(entry)


class OwnTick(beat.PersistentScheduler):
    def tick(self):
        for entry in list(self.schedule.values()):
            if entry.is_due().is_due:
                self.apply_async(entry)


@pytest.fixture
def shop(system, monkeypatch, tmp_path):
    shop = Shop(system, monkeypatch, tmp_path)
    yield shop
    shop.close()


@pytest.fixture
def refusals(monkeypatch):
    """The errors with which the broker refuses messages, by queue."""
    errors, put = {}, broker.Channel._put

    def refuse(channel, queue, message, **_):
        if queue in errors:
            raise errors[queue]
        put(channel, queue, message)

    monkeypatch.setattr(broker.Channel, "_put", refuse)
    return errors


def begin_fallback(shop, **settings):
    process = Follower(shop, punctual_fallback=True, task_publish_retry=False, **settings)
    shop.run_to(10)
    shop.stop(*ALL)
    shop.run_to(57.5)
    return process


def end_outage(shop):
    shop.start(*ALL)
    shop.run_to(shop.now + 25)


def senders(shop):
    return [call.sender for call in shop.calls if call.name == "daily"]


@pytest.mark.parametrize(
    ("when", "error", "settings"),
    [
        (AT_60, FULL, {}),
        pytest.param(AT_60, ConnectionRefusedError(), {}, marks=pytest.mark.slow),
        pytest.param(OnlyAt60(1), FULL, {}, marks=pytest.mark.slow),
        pytest.param(AT_60, FULL, {"beat_scheduler": f"{__name__}:Swallowing"}, marks=pytest.mark.slow),
    ],
    ids=["full", "stopped", "own is_due", "own apply_entry"],
)
def test_the_fallback_sends_a_refused_call_later(shop, refusals, when, error, settings):
    shop.add("daily", when)
    process = begin_fallback(shop, **settings)
    refusals[QUEUE] = error
    shop.run_to(70)
    refusals.clear()
    shop.run_to(85)
    end_outage(shop)

    assert senders(shop) == ["app"]
    assert process.scheduler.schedule["daily"].total_run_count == 1


@pytest.mark.slow
@pytest.mark.parametrize("restarts", [False, True])
def test_punctual_sends_a_call_that_the_fallback_could_not_send(shop, refusals, restarts):
    shop.add("daily", AT_60)
    process = begin_fallback(shop)
    refusals[QUEUE] = FULL
    shop.run_to(70)
    if restarts:
        process.end()
        Follower(shop, punctual_fallback=True)
    end_outage(shop)
    refusals.clear()
    shop.run_to(120)

    assert senders(shop) == ["punctual"]


@pytest.mark.slow
def test_a_call_stays_due_if_the_redis_of_redbeat_fills_up_after_its_record(shop):
    def fill(_channel, queue, _message, **_):
        if queue == QUEUE:
            patch.setattr(redis.client.Pipeline, "hset", refuse)
            refuse()

    def refuse(*_):
        raise FULL

    shop.add("daily", AT_60)
    begin_fallback(shop, beat_scheduler="redbeat.RedBeatScheduler", redbeat_redis_url=GIVEN["REDIS_URL"])
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(broker.Channel, "_put", fill)
        shop.run_to(70)
    shop.run_to(85)
    end_outage(shop)

    assert senders(shop) == ["app"]


@pytest.mark.slow
@pytest.mark.parametrize("error", [redis.TimeoutError(), ConnectionResetError()], ids=["timeout", "reset"])
def test_a_call_whose_confirmation_is_lost_is_not_repeated(shop, monkeypatch, caplog, error):
    def put_and_fail(channel, queue, message, **_):
        put(channel, queue, message)
        if queue == QUEUE:
            raise error

    shop.add("daily", AT_60)
    begin_fallback(shop)
    put = broker.Channel._put
    monkeypatch.setattr(broker.Channel, "_put", put_and_fail)
    shop.run_to(75)
    end_outage(shop)

    assert senders(shop) == ["app"]
    assert "the call of daily may be lost" in caplog.text


@pytest.mark.slow
@pytest.mark.parametrize(
    ("place", "error", "tries"),
    [("before", ValueError(), [60, 65, 70, 75, 80]), ("before", AlreadyQueued(), [60]), ("after", ValueError(), [60])],
    ids=["never sent", "locked", "sent"],
)
def test_an_error_of_the_app_repeats_only_an_unsent_call_and_delays_no_other(shop, place, error, tries):
    def fail(entry):
        if entry.name == "daily":
            times.append(shop.now)
            raise error

    times = []
    shop.add("daily", AT_60)
    shop.add("often", 20)
    begin_fallback(shop, beat_scheduler=f"{__name__}:Raising", **{place: fail})
    shop.run_to(80)

    assert times == tries
    assert shop.times("often")[-2:] == [60, 80]


@pytest.mark.slow
def test_a_run_fails_if_the_scheduler_hides_that_its_call_was_refused(shop, system, refusals):
    shop.add("daily", 20)
    Follower(shop, beat_scheduler=f"{__name__}:Swallowing", task_publish_retry=False)
    refusals[QUEUE] = FULL
    shop.run_to(25)

    assert [run["state"] for run in system.runs(shop.task("daily"))] == ["failed"]


def count_calls(url):
    with kombu.Connection(url) as connection:
        return connection.default_channel.queue_declare(QUEUE, durable=True, auto_delete=False).message_count


def begin_fallback_on(shop, url):
    """Start a process on a real broker, while Punctual is down."""
    shop.add("daily", AT_60)
    shop.stop(*ALL)
    Follower(shop, broker=url, punctual_fallback=True)
    shop.run_to(57.5)


def check_one_call(shop, url):
    poll(lambda: shop.run_to(shop.now + 5) or count_calls(url))
    shop.run_to(shop.now + 15)
    connection = shop.processes[0].app.connection_for_write()
    pools.connections[connection].force_close_all()
    del pools.connections[connection], pools.producers[connection]  # the next test has the same URL
    assert count_calls(url) == 1


@pytest.mark.slow
def test_a_call_waits_while_a_real_redis_is_full(shop, tmp_path):
    with servers.redis_server(tmp_path) as server, server.client() as client:
        begin_fallback_on(shop, server.url)
        client.config_set("maxmemory", 1)
        shop.run_to(80)
        client.config_set("maxmemory", 0)
        check_one_call(shop, server.url)


@pytest.fixture(scope="module")
def own_node(tmp_path_factory):
    need("RabbitMQ's programs", there=servers.has_rabbitmq())
    with servers.rabbitmq(tmp_path_factory.mktemp("node")) as node:
        yield node


def control(node, *words):
    command = [servers.RABBITMQ.with_name("rabbitmqctl"), "--node", node.program.env["RABBITMQ_NODENAME"], *words]
    return subprocess.run(command, env=node.program.env, capture_output=True, text=True, check=True).stdout


@pytest.mark.rabbitmq
@pytest.mark.parametrize("alarm", ["memory", "disk", "none"])
def test_a_call_waits_during_an_alarm_of_rabbitmq(shop, own_node, alarm):
    node, url = own_node
    with kombu.Connection(url) as connection:
        connection.default_channel.queue_delete(QUEUE)
        connection.default_channel.exchange_declare("punctual", "direct", durable=True, auto_delete=False)
        if alarm == "none":  # a new broker refuses only the inquiries
            connection.default_channel.exchange_delete("punctual")
    begin_fallback_on(shop, url)
    if alarm == "memory":
        control(node, "set_vm_memory_high_watermark", "0")
        shop.run_to(80)
        assert control(node, "list_connections", "state").count("blocked") == 1
        control(node, "set_vm_memory_high_watermark", "0.9")
    elif alarm == "disk":
        control(node, "set_disk_free_limit", str(10**18))
        shop.run_to(80)
        node.kill()  # this loses all messages that wait in blocked connections
        node.start()
    check_one_call(shop, url)


def miss_slot(shop):
    process = Follower(shop)
    shop.run_to(55)
    process.end()
    shop.run_to(65)


def follow_again(shop):
    shop.start(*ALL)
    process = Follower(shop)
    shop.run_to(shop.now + 30)
    return process


@pytest.mark.slow
@pytest.mark.parametrize("shard_count", [1, pytest.param(2, marks=pytest.mark.slow)])
def test_a_slot_stays_due_while_an_ordinary_beat_crashes_at_each_start(shop):
    shop.add("daily", AT_60)
    process = Follower(shop)
    shop.run_to(55)
    process.end()
    for seconds in (55, 62.5, 65):
        shop.run_to(seconds)
        OrdinaryBeat(shop).end()
    follow_again(shop)

    assert senders(shop) == ["punctual"]


@pytest.mark.slow
@pytest.mark.parametrize("ticks", [False, True], ids=["no tick", "tick"])
@pytest.mark.parametrize("down", [(), ("web",)], ids=["api", "broker"])
@pytest.mark.parametrize("kind", ["cron", "interval", "once"])
def test_a_run_that_was_cancelled_for_an_ordinary_beat_is_sent_once(shop, system, kind, down, ticks):
    schedules = {"cron": AT_60, "interval": 60, "once": OneOff(system.clock.now() + timedelta(seconds=60))}
    shop.add("daily", schedules[kind], "sent by the beat")
    miss_slot(shop)
    shop.stop(*down)
    ordinary = OrdinaryBeat(shop)
    assert [run["state"] for run in system.runs(shop.task("daily"))] == ["cancelled"]
    if ticks:
        shop.step()
    ordinary.end()
    follow_again(shop).end()
    Follower(shop)
    shop.run_to(110)

    assert senders(shop) == ["app" if ticks else "punctual"]


@pytest.mark.slow
def test_the_call_of_a_beat_with_another_file_is_not_repeated_although_it_dies_at_once(shop):
    shop.add("daily", AT_60)
    process = Follower(shop)
    shop.run_to(55)
    process.end()
    ordinary = OrdinaryBeat(shop, "other")
    shop.run_to(60)
    ordinary.end()
    shop.run_to(65)
    OrdinaryBeat(shop, "other").end()
    follow_again(shop)

    assert senders(shop) == ["app"]


@pytest.mark.slow
@pytest.mark.parametrize("ticks", [False, True], ids=["no tick", "tick"])
def test_a_slot_is_sent_once_if_the_ordinary_beat_sends_from_its_own_tick(shop, ticks):
    shop.add("daily", AT_60)
    process = Follower(shop)
    shop.run_to(55)
    process.end()
    ordinary = OrdinaryBeat(shop, "other", OwnTick)
    ordinary.is_frozen = not ticks
    shop.run_to(65)
    ordinary.release.note_end()
    ordinary.end()
    follow_again(shop)

    assert senders(shop) == ["app" if ticks else "punctual"]

"""The schedule of an app while Punctual is down: `punctual_fallback`, and moving back. The clock starts at 12:00.

These are the special cases. `test_app_outage_table.py` has each failed part and each order of return.
"""

import copy
import itertools
from datetime import timedelta
from urllib.parse import urlsplit
from uuid import uuid4

import kombu
import pytest
import redis
from celery import signals
from celery.schedules import crontab, schedule
from redis import Redis
from sqlalchemy import update
from support.callers import KEY
from support.routes import sign_in
from support.stores import GIVEN
from support.system.app_beat import STEP, Follower, OneOff, OrdinaryBeat, Shop

from app import db
from app.dispatch import firing
from app.models import Run
from punctual.celery.shared import claims

ALL = ("web", "beats", "workers")

EVERY = 20

FIRST_ORDER, *OTHER_ORDERS = itertools.permutations(["beats", "web", "app"])
ORDERS = [FIRST_ORDER, *(pytest.param(order, marks=pytest.mark.slow) for order in OTHER_ORDERS)]


class OwnTiming(schedule):
    def is_due(self, last_run_at):
        return super().is_due(last_run_at)[0], 1


class Always(schedule):
    def is_due(self, _last_run_at):
        return True, self.seconds


@pytest.fixture
def shop(system, monkeypatch, tmp_path):
    """An app with the interval `often`, and daily entries at 60 and 120 s."""
    shop = Shop(system, monkeypatch, tmp_path)
    shop.add("often", EVERY)
    shop.add("at60", crontab(minute=1, hour=12))
    shop.add("at120", crontab(minute=2, hour=12))
    yield shop
    shop.close()


@pytest.fixture
def process(shop):
    """A process with the fallback, at 45 s. If an outage begins now, Punctual owns the slots up to about 75 s."""
    process = Follower(shop, punctual_fallback=True)
    shop.run_to(45)
    assert shop.times("often", "punctual") == [20, 40]
    return process


def check_return(shop, daily=("at60", "at120")):
    """Check that Punctual keeps the time again, and that no slot has arrived twice."""
    shop.run_to((shop.now + 40) // EVERY * EVERY)
    slots = [call.slot // EVERY for call in shop.calls if call.name == "often"]
    assert len(slots) == len(set(slots)), shop.calls
    assert shop.times("often", "punctual")[-1] == shop.now
    assert [len(shop.times(name)) for name in daily] == [1] * len(daily), shop.calls


@pytest.mark.slow
def test_calls_resume_within_a_minute_of_a_long_outage_and_keep_their_rhythm(shop, process):
    shop.stop(*ALL)
    shop.run_to(345)
    shop.start(*ALL)
    check_return(shop)

    first, *later = shop.times("often", "app")
    assert first == pytest.approx(45 + 45, abs=STEP)
    assert later == list(range(100, 345, EVERY))
    assert shop.times("at120", "app") == [120]
    assert shop.times("at60", "punctual")[0] > 345
    shop.run_to(shop.now + 5)
    assert process.scheduler.schedule["often"].total_run_count == len(shop.times("often"))


@pytest.mark.slow
@pytest.mark.parametrize("order", ORDERS, ids="-".join)
def test_no_slot_runs_twice_in_any_order_of_return(shop, process, order):
    shop.stop(*ALL)
    shop.run_to(125)
    process.is_frozen = True
    for part in order:
        shop.run_to(shop.now + 15)
        if part == "app":
            process.is_frozen = False
        else:
            shop.start(part, "workers")
    check_return(shop)


@pytest.mark.slow
def test_a_reload_of_the_workers_delays_only_the_calls_that_need_them(shop):
    shop.add("traced", EVERY, "sent by a worker")
    Follower(shop, punctual_fallback=True)
    shop.run_to(45)
    shop.stop("workers")
    shop.run_to(67.5)
    shop.start("workers")
    shop.run_to(120)

    assert shop.times("often") == shop.times("often", "punctual") == list(range(20, 121, EVERY))
    assert shop.times("traced") == shop.times("traced", "punctual") == [20, 40, 70, 80, 100, 120]


@pytest.mark.slow
def test_a_process_that_has_lost_the_broker_leaves_the_calls_to_punctual(shop, process, system):
    system.broker.disconnected.add("shop")
    shop.run_to(120)

    assert shop.times("often", "punctual") == list(range(20, 121, EVERY))


@pytest.mark.slow
def test_the_process_warns_if_no_worker_answers(shop, process, caplog):
    shop.stop("workers")
    shop.run_to(70)

    assert caplog.text.count("no worker of Punctual answers") == 1


@pytest.mark.slow
def test_the_process_blames_no_worker_for_a_full_broker(shop, process, monkeypatch, caplog):
    def refuse(producer, body, **options):
        if "inquiry" in body:
            raise redis.OutOfMemoryError("command not allowed when used memory > 'maxmemory'.")
        return publish(producer, body, **options)

    publish = kombu.Producer.publish
    monkeypatch.setattr(kombu.Producer, "publish", refuse)
    shop.run_to(shop.now + 25)

    assert "no worker of Punctual answers" not in caplog.text
    assert caplog.text.count("accepts no messages") == 1


@pytest.mark.slow
def test_a_call_that_the_beat_has_claimed_is_not_repeated_after_a_rollback(shop, system):
    shop.add("own", crontab(minute=1, hour=12), "sent by the beat")
    process = Follower(shop)
    shop.run_to(60)
    process.end()  # before the run is written back
    OrdinaryBeat(shop)
    shop.run_to(80)

    assert shop.times("own") == shop.times("own", "punctual") == [60]


@pytest.mark.slow
@pytest.mark.parametrize("shard_count", [1, pytest.param(2, marks=pytest.mark.slow)])
def test_a_rollback_refuses_the_claim_of_a_process_that_is_still_running(shop, system):
    shop.add("own", crontab(minute=1, hour=12), "sent by the beat")
    Follower(shop, "other")
    OrdinaryBeat(shop).end()  # its file knows the entry
    shop.run_to(55)
    shop.stop("workers")
    shop.run_to(65)
    OrdinaryBeat(shop)
    shop.start("workers")
    shop.run_to(80)

    assert shop.times("own") == shop.times("own", "app") == [67.5]
    [run] = system.runs(shop.task("own"))
    assert (run["state"], run["reason"]) == ("cancelled", "paused")
    page = sign_in(system.client.application, KEY).get(f"/runs/{run['id']}")
    assert "The app has rolled back to its own beat" in page.text


@pytest.mark.slow
def test_a_rollback_keeps_an_unsent_run_that_a_person_has_retried(shop, system):
    shop.add("own", crontab(minute=1, hour=12), "sent by the beat")
    process = Follower(shop)
    shop.run_to(55)
    process.end()
    shop.run_to(65)
    [run] = system.runs(shop.task("own"))
    with db.transaction() as session:  # as if the app had not responded in time
        session.execute(
            update(Run).filter_by(id=run["id"]).values(state="failed", reason="lost", finished_at=db.now(session))
        )
    system.post(f"/runs/{run['id']}/retry")
    shop.run_to(70)
    ordinary = OrdinaryBeat(shop)
    shop.run_to(80)

    [run] = system.runs(shop.task("own"))
    assert (run["state"], run["attempt"]) == ("queued", 2)
    ordinary.end()
    Follower(shop)
    shop.run_to(95)
    assert [(call.sender, call.slot) for call in shop.calls if call.name == "own"] == [("punctual", 60)]


def test_a_process_ends_at_sigterm_although_the_interrupted_read_hides_the_exit(shop, monkeypatch):
    scheduler = Follower(shop, punctual_fallback=True).scheduler
    shop.run_to(10)

    def read_until_sigterm(**_):
        try:
            scheduler.close()  # as Celery's signal handler does
            raise SystemExit
        finally:
            raise ConnectionError("the connection was closed")

    with monkeypatch.context() as patch:
        patch.setattr(scheduler, "lease", None)  # so that a tick starts no threads
        patch.setattr(scheduler.handover.inquirer.connection, "drain_events", read_until_sigterm)
        with pytest.raises(SystemExit):
            scheduler.tick()


@pytest.mark.slow
@pytest.mark.parametrize(("has_expired", "state"), [(False, "cancelled"), (True, "skipped")])
def test_moving_back_and_forth_unnoticed_does_not_repeat_a_waiting_call(shop, system, has_expired, state):
    shop.add("own", crontab(minute=1, hour=12), "sent by the beat")
    process = Follower(shop)
    shop.run_to(55)
    process.end()
    shop.run_to(62.5)  # the request for the call now waits in the broker
    shop.stop(*ALL)
    ordinary = OrdinaryBeat(shop)
    shop.run_to(70)
    ordinary.end()
    if has_expired:  # as the inquiries of that beat do on RabbitMQ
        system.broker.lose(claims.QUEUE)
    Follower(shop)
    shop.start(*ALL)
    shop.run_to(100)

    assert shop.times("own") == [65]
    assert [run["state"] for run in system.runs(shop.task("own"))] == [state]


@pytest.mark.slow
@pytest.mark.parametrize("ahead", [timedelta(0), timedelta(hours=8)], ids=["now", "future"])
def test_a_last_run_that_is_not_in_the_past_replaces_no_call(shop, system, ahead):
    shop.add("own", EVERY, "sent by the beat")
    process = Follower(shop)
    shop.run_to(35)
    shop.stop("workers")
    shop.run_to(45)
    # django-celery-beat 2.5 gives the present time to a row that was disabled and enabled again
    process.scheduler.schedule["own"].last_run_at = system.clock.now() + ahead
    shop.start("workers")
    shop.step()

    assert shop.times("own") == [20, 45]


@pytest.mark.slow
def test_a_rollback_sends_a_call_whose_waiting_run_has_displaced_the_next_slot(shop, system):
    shop.add("own", EVERY, "sent by the beat")
    process = Follower(shop)
    shop.run_to(10)
    system.patch(f"/tasks/{shop.task('own')['id']}", overlap="skip")
    process.end()
    shop.run_to(42.5)
    OrdinaryBeat(shop)
    shop.run_to(50)

    assert shop.times("own") == [45]


@pytest.mark.slow
def test_an_old_inquiry_of_an_ordinary_beat_cancels_no_later_run(shop):
    shop.add("own", crontab(minute=1, hour=12), "sent by the beat")
    process = Follower(shop)
    shop.run_to(45)
    shop.stop("web", "workers")
    process.end()
    ordinary = OrdinaryBeat(shop)
    shop.run_to(50)
    ordinary.end()
    Follower(shop)
    shop.run_to(65)
    shop.start("workers")
    shop.run_to(80)

    assert shop.times("own") == shop.times("own", "punctual")
    assert len(shop.times("own")) == 1


@pytest.mark.slow
def test_requests_whose_responses_are_lost_do_not_keep_punctual_firing(shop, process):
    shop.stop("workers")
    process.loses_responses = True
    shop.run_to(145)
    process.loses_responses = False
    shop.start("workers")
    check_return(shop)

    assert shop.times("at120", "app") == [120]


@pytest.mark.slow
def test_the_tasks_of_a_frozen_process_wait_without_work_for_a_beat(shop, process, system):
    other = system.create(schedule={"type": "once", "in": 60})
    process.is_frozen = True
    shop.run_to(145)

    assert shop.times("often") == [20, 40, 60]
    assert len(system.runs(other)) == 1
    for beat in system.beats:
        assert not beat.scheduler.entries.due(beat.scheduler.leases.held_buckets(), system.clock.now(), 10).tasks
    assert not firing.fire_overdue(system.beat.scheduler.publisher.publish, timedelta(0)).next_run_at
    process.is_frozen = False
    check_return(shop)
    assert not shop.times("often", "app")


@pytest.mark.slow
@pytest.mark.parametrize("has_standby", [False, True])
def test_a_freeze_just_before_a_call_leaves_does_not_double_it(shop, process, has_standby):
    def freeze(body, **_):
        if body[0] == ["at120"] and shop.down:
            process.is_frozen = True
            shop.start(*ALL)
            shop.run_to(165)
            process.is_frozen = False

    if has_standby:
        Follower(shop, "other", punctual_fallback=True)
    shop.run_to(55)
    shop.stop(*ALL)
    signals.before_task_publish.connect(freeze)
    try:
        shop.run_to(125)
    finally:
        signals.before_task_publish.disconnect(freeze)
    check_return(shop)

    assert shop.times("at120", "app") == [165]


@pytest.mark.slow
@pytest.mark.parametrize("shard_count", [1, pytest.param(2, marks=pytest.mark.slow)])
def test_a_restart_during_an_outage_keeps_pauses_and_sent_calls(shop, system):
    shop.add("paused", EVERY)
    process = Follower(shop, punctual_fallback=True)
    shop.run_to(15)
    system.post(f"/tasks/{shop.task('paused')['id']}/pause")
    shop.run_to(45)
    shop.stop(*ALL)
    shop.run_to(125)
    process.end()
    Follower(shop, punctual_fallback=True)
    shop.run_to(185)
    shop.start(*ALL)
    check_return(shop)

    assert shop.times("often", "app")[1:] == [100, 120, 180]
    assert not shop.times("paused")


@pytest.mark.slow
@pytest.mark.parametrize("has_fallback", [True, False])
def test_a_successor_with_another_file_repeats_no_call(shop, process, has_fallback):
    shop.stop(*ALL)
    shop.run_to(125)
    process.end()
    Follower(shop, "other", punctual_fallback=has_fallback)
    shop.start(*ALL)
    check_return(shop)


@pytest.mark.slow
def test_a_slot_during_a_long_restart_of_the_process_runs_afterwards(shop, process):
    process.end()
    shop.run_to(125)
    Follower(shop, punctual_fallback=True)
    check_return(shop)


@pytest.mark.slow
def test_only_the_holder_sends_even_if_the_other_process_gets_the_next_lease(shop, process):
    Follower(shop, "other", punctual_fallback=True)
    shop.run_to(55)
    shop.stop(*ALL)
    shop.run_to(137.5)
    shop.processes.reverse()
    shop.start(*ALL)
    check_return(shop)

    assert shop.times("at120", "app") == [120]


@pytest.mark.slow
def test_a_holder_that_has_lost_the_api_sends_nothing_beside_its_successor(shop, process):
    Follower(shop, "other", punctual_fallback=True)
    process.is_cut_off = True
    shop.run_to(105)
    check_return(shop)

    assert not shop.times("often", "app")


@pytest.mark.slow
def test_a_fallback_that_punctual_has_not_heard_of_waits_while_punctual_fires(shop):
    process = Follower(shop)
    shop.run_to(15)
    shop.stop("web")
    process.end()
    Follower(shop, punctual_fallback=True)
    shop.run_to(105)
    check_return(shop)


@pytest.mark.slow
def test_a_run_that_was_fired_but_not_sent_is_left_to_punctual(shop, process, system):
    shop.stop("beat-link")
    shop.run_to(60)
    assert [run["state"] for run in system.runs(shop.task("at60"))] == ["pending"]
    shop.stop(*ALL)
    shop.run_to(125)
    shop.start("beat-link", *ALL)
    shop.run_to(150)

    assert [call.sender for call in shop.calls if call.name == "at60"] == ["punctual"]


@pytest.mark.slow
def test_a_call_waits_while_the_broker_is_down_too(shop, process, system):
    shop.stop(*ALL)
    shop.run_to(105)
    with system.broker.outage():
        shop.run_to(130)
    shop.run_to(135)

    assert shop.times("at120") == [132.5]


def test_the_fallback_does_not_repeat_a_one_time_entry_that_punctual_has_fired(shop, system):
    shop.add("once", OneOff(system.clock.now() + timedelta(seconds=20)))
    Follower(shop, punctual_fallback=True)
    shop.run_to(10)
    shop.stop("web", "workers")  # so that the app does not learn of the run
    shop.run_to(65)

    assert shop.times("often", "app") == [60]
    assert shop.times("once") == shop.times("once", "punctual") == [20]


@pytest.mark.slow
def test_the_fallback_follows_edits_and_an_own_is_due(shop, process):
    shop.stop(*ALL)
    shop.run_to(105)
    del process.scheduler.schedule["often"]
    process.scheduler.add(name="own", task="shop.note", args=["own"], schedule=OwnTiming(10))
    shop.run_to(130)

    assert shop.times("often")[-1] == 100
    assert shop.times("own") == [115, 125]


@pytest.mark.slow
def test_the_fallback_leaves_a_rejected_entry_to_its_imported_task(shop, system):
    weekly = {"type": "cron", "expression": f"1 12 * * {system.clock.now():%w}"}
    system.create(name="shop: at60", target="shop.note", args=["at60"], schedule=weekly)
    Follower(shop, punctual_fallback=True)
    shop.run_to(10)
    shop.stop("web")
    shop.run_to(65)

    assert shop.times("often", "app") == [60]
    assert shop.times("at60") == shop.times("at60", "punctual") == [60]


@pytest.mark.slow
def test_only_the_fallback_asks_an_own_is_due_while_only_the_beats_are_down(shop, system):
    shop.add("own", Always(7.5))
    Follower(shop, punctual_fallback=True)
    shop.run_to(5)
    shop.stop("beats")
    shop.run_to(80)
    count = len(system.runs(shop.task("own")))
    shop.run_to(100)

    assert shop.times("own", "app")[0] < 80
    assert len(system.runs(shop.task("own"))) == count
    shop.start("beats")
    shop.run_to(115)
    assert len(system.runs(shop.task("own"))) > count


@pytest.mark.slow
def test_jitter_does_not_repeat_a_slot_that_the_app_has_sent(shop, process, system):
    system.patch(f"/tasks/{shop.task('at120')['id']}", jitter=3600)
    shop.stop(*ALL)
    shop.run_to(120)
    shop.start(*ALL)
    check_return(shop)

    assert shop.task("at120")["next_run_at"] > system.clock.at(7200)


@pytest.mark.slow
@pytest.mark.parametrize(("first", "delay"), [(["beats"], 30), (["beats", "workers"], 90), (["web"], 10)])
def test_moving_back_during_an_outage_repeats_no_slot(shop, first, delay):
    process = Follower(shop)
    shop.run_to(45)
    shop.stop(*ALL)
    process.end()
    OrdinaryBeat(shop)
    shop.run_to(70)
    shop.start(*first)
    shop.run_to(70 + delay)
    shop.start(*ALL)
    shop.run_to(shop.now + 10)

    assert shop.times("at60") == [60]
    assert shop.times("often", "punctual") == [20, 40]
    assert shop.task("often")["state"] == "paused"


@pytest.mark.slow
def test_moving_back_and_forth_within_one_outage_repeats_no_slot(shop):
    process = Follower(shop)
    shop.run_to(45)
    shop.stop(*ALL)
    process.end()
    ordinary = OrdinaryBeat(shop)
    shop.run_to(65)
    ordinary.end()
    Follower(shop)
    shop.start(*ALL)
    check_return(shop, ["at60"])


@pytest.mark.slow
@pytest.mark.parametrize("shard_count", [1, 2])
def test_an_ordinary_beat_stops_punctual_and_gets_its_runs_while_only_web_is_down(shop):
    process = Follower(shop)
    shop.run_to(45)
    shop.stop("web")
    process.end()
    shop.run_to(65)
    OrdinaryBeat(shop)
    shop.run_to(145)

    assert shop.times("often") == list(range(20, 145, EVERY))
    assert (shop.times("at60"), shop.times("at120")) == ([60], [120])


@pytest.mark.slow
@pytest.mark.parametrize(("is_running", "wait"), [(True, 5), (False, 60)])
def test_without_the_fallback_tasks_catch_up_after_a_report_or_a_minute(shop, is_running, wait):
    process = Follower(shop)
    shop.run_to(15)
    shop.stop(*ALL)
    shop.run_to(80)
    process.is_frozen = not is_running
    shop.start(*ALL)
    shop.run_to(90 + wait)

    assert shop.times("at60") == [80 + STEP + wait]
    assert not shop.times("often", "app")


@pytest.mark.slow
def test_tasks_need_no_process_once_the_fallback_is_turned_off(shop, process):
    process.end()
    process = Follower(shop, punctual_fallback="false")
    shop.run_to(60)
    process.end()
    shop.run_to(120)

    assert shop.times("often", "punctual") == list(range(20, 121, EVERY))


@pytest.mark.slow
def test_a_process_with_another_broker_never_gets_the_lease(shop, system, caplog):
    production = Follower(shop)
    shop.run_to(10)
    shop.schedule.clear()
    shop.add("reset-demo-data", 5)
    Follower(shop, "staging", broker="memory://")
    production.end()
    shop.run_to(40)

    assert {call.name for call in shop.calls} == {"often"}
    assert "correct PUNCTUAL_URL" in caplog.text


@pytest.mark.slow
def test_a_process_whose_broker_permits_no_inquiry_copies_nothing_and_names_the_permissions(shop, caplog):
    url, user = urlsplit(GIVEN["REDIS_URL"]), uuid4().hex
    with Redis.from_url(url.geturl()) as redis:
        redis.execute_command("ACL", "SETUSER", user, "on", ">secret", "~shop*", "+@all")
        try:
            Follower(shop, broker=url._replace(netloc=f"{user}:secret@{url.hostname}:{url.port or 6379}").geturl())
            shop.run_to(20)
        finally:
            redis.acl_deluser(user)

    assert shop.times("often") == []
    assert caplog.text.count("needs the permissions of a connected app") == 1


@pytest.mark.slow
@pytest.mark.parametrize(
    ("part", "remedy"), [("web", "set PUNCTUAL_URL"), ("beats", "Start one"), ("workers", "BROKER_URL")]
)
def test_the_process_names_the_remedy_for_a_missing_part(shop, caplog, part, remedy):
    shop.stop(part)
    Follower(shop)
    shop.run_to(20)

    assert caplog.text.count(remedy) == 1


@pytest.mark.slow
def test_an_idle_worker_does_not_fill_the_broker_while_punctual_is_gone(system):
    app = system.add_app()
    for _ in range(360):
        system.advance(10)
        app.sender.step()

    waiting = [
        system.broker.channel.message_to_python(each) for each in copy.deepcopy(system.broker.queues["punctual"])
    ]
    kinds = [report["kind"] for message in waiting for report in message.decode()[1]["reports"]]
    assert kinds.count("targets") == 1
    assert kinds.count("held") < 60
    system.run_for(3)
    assert "shop.note" in [target["name"] for target in system.get("/targets")["items"]]
    assert app.sender.heartbeat_at <= system.clock.monotonic() + 2

"""The watchdog, which ends a beat that hangs: first its checks one by one, then real processes."""

import json
import os
import re
import signal
import subprocess
import sys
import threading
import time

import pytest
from support.stores import ROOT

from app.process import liveness
from beat import status
from beat.leases import Leases
from beat.status import BeatStatus
from beat.watchdog import CHECK_INTERVAL, EXIT_CODE, Watchdog
from drill import tcp_proxy

HUNG = """
import time
from beat.chores import upkeep, repairs, rescue
from beat import redbeat_sync
def hang(*_, **__):
    # in one piece, as another thread writes too
    print("hanging since %r\\n" % time.monotonic(), end="", flush=True)
    time.sleep(60)
{sabotage}
from beat.main import celery_app
celery_app.start(["beat"])
"""

SABOTAGE = {
    "tick": "redbeat_sync.Synchronizer.sync_batch = hang",
    "chores": "upkeep.Chores.find_work = hang",
    "repairs": "repairs.Repairs.find_work = hang",
    "rescue": "rescue.Rescue.find_work = hang",
    "chores' end": "upkeep.Chores.turn = lambda *_: exit()",
}


@pytest.fixture
def watchdog(redis_client, tmp_path):
    ends = []
    watchdog = Watchdog(BeatStatus(Leases(redis_client, 4), tmp_path / "beat.json"), ends.append)
    watchdog.ends = ends
    watchdog.watch(threading.current_thread())
    return watchdog


def check_for(watchdog, seconds):
    """Let the watchdog check for some seconds."""
    for _ in range(round(seconds / CHECK_INTERVAL)):
        watchdog.check(CHECK_INTERVAL)
    return watchdog.ends


def test_a_thread_without_progress_ends_the_process_and_its_stack_is_logged(watchdog, caplog):
    liveness.mark("a long step")
    assert check_for(watchdog, liveness.HANG_TIMEOUT) == []
    assert check_for(watchdog, 2 * CHECK_INTERVAL)[0] == EXIT_CODE
    assert "'a long step'" in caplog.text
    assert "test_a_thread_without_progress" in caplog.text


def test_a_thread_that_marks_progress_may_take_any_time(watchdog):
    for _ in range(5):
        liveness.mark("the same step")
        assert check_for(watchdog, liveness.HANG_TIMEOUT) == []


def test_a_step_can_have_a_longer_timeout(watchdog):
    liveness.mark("a wait", timeout=8)
    assert check_for(watchdog, 8) == []
    assert check_for(watchdog, 2 * CHECK_INTERVAL)[0] == EXIT_CODE


def test_a_thread_is_watched_from_its_first_progress_mark_on(redis_client):
    waiting = threading.Event()
    thread = threading.Thread(target=waiting.wait)
    thread.start()
    watchdog = Watchdog(BeatStatus(Leases(redis_client, 4), None), lambda _: pytest.fail("nothing hangs"))
    watchdog.watch(thread)
    for _ in range(100):
        watchdog.check(CHECK_INTERVAL)
    waiting.set()
    thread.join()


def test_a_later_thread_with_the_same_number_does_not_hide_a_dead_one(redis_client):
    def mark_in_a_thread(step):
        thread = threading.Thread(target=liveness.mark, args=[step])
        thread.start()
        thread.join()
        time.sleep(0.005)  # the system frees the thread's number a little later
        return thread

    ends = []
    watchdog = Watchdog(BeatStatus(Leases(redis_client, 4), None), ends.append)
    watchdog.watch(mark_in_a_thread("its last step"))
    for _ in range(round(liveness.HANG_TIMEOUT / CHECK_INTERVAL) + 2):
        mark_in_a_thread("a step of another thread")
        watchdog.check(CHECK_INTERVAL)
    assert ends == [EXIT_CODE]


def test_the_health_file_contains_the_role_the_buckets_and_the_age_of_the_last_tick(watchdog, redis_client):
    file = watchdog.node.health_file
    watchdog.node.write_health()
    assert json.loads(file.read_text()).items() >= {"name": status.NAME, "role": "standby", "buckets": []}.items()
    watchdog.node.leases.renew()
    watchdog.node.ticked_at -= 30
    watchdog.node.write_health()
    health = json.loads(file.read_text())
    assert (health["role"], health["buckets"]) == ("leader", [0, 1, 2, 3])
    assert 30 <= health["last_tick_age"] < 40
    assert list(file.parent.iterdir()) == [file]


def test_a_health_file_that_cannot_be_written_is_logged_once(redis_client, tmp_path, caplog):
    status = BeatStatus(Leases(redis_client, 4), tmp_path / "missing" / "beat.json")
    status.write_health()
    status.write_health()
    assert caplog.text.count("cannot write the health file") == 1


@pytest.fixture
def start(database, tmp_path):
    """Return a function that starts a beat as a process, whose output is written to a file."""
    started = []

    def call(*argv, **env):
        output = tmp_path / f"{len(started)}.log"
        with output.open("wb") as log:
            process = subprocess.Popen(argv, cwd=ROOT, env=os.environ | env, stdout=log, stderr=log)
        started.append(process)
        process.log = output.read_text
        return process

    yield call
    for process in started:
        process.send_signal(signal.SIGCONT)
        process.kill()
        process.wait()
        print(process.log())  # shown if the test fails


@pytest.mark.parametrize("where", SABOTAGE)
@pytest.mark.processes
def test_a_beat_that_hangs_exits_within_5_s_and_logs_where(start, eventually, where):
    process = start(sys.executable, "-c", HUNG.format(sabotage=SABOTAGE[where]))
    if where != "chores' end":
        match = eventually(lambda: re.search(r"hanging since (\S+)\n", process.log()), within=30)
        assert process.wait(20) == EXIT_CODE
        # The tests above check the exact limit. This one allows for pauses of a busy machine.
        assert 3.5 < time.monotonic() - float(match[1]) <= 15
        assert "in hang" in process.log()
    assert process.wait(40) == EXIT_CODE
    assert process.log().count("hangs in") == 1


@pytest.fixture
def beat(start, database, tmp_path):
    """A beat that connects to its databases and the broker through proxies."""
    proxies = {
        "DATABASE_URL": tcp_proxy.database(database),
        "REDIS_URL": tcp_proxy.server(os.environ["REDIS_URL"]),
        "BROKER_URL": tcp_proxy.server(os.environ["BROKER_URL"]),
    }
    health = tmp_path / "beat.json"
    env = {name: url for name, (_, url) in proxies.items()} | {"PUNCTUAL_HEALTH_PATH": str(health)}
    process = start("celery", "-A", "beat.main:celery_app", "beat", **env)
    process.health = lambda: json.loads(health.read_text()) if health.exists() else {}
    process.links = [link for link, _ in proxies.values()]
    yield process
    for link in process.links:
        link.close()


def leads(beat):
    health = beat.health()
    return health.get("role") == "leader" and health["last_tick_age"] < 2


@pytest.mark.processes
def test_a_beat_that_was_suspended_continues(beat, eventually):
    eventually(lambda: leads(beat), within=30)
    beat.send_signal(signal.SIGSTOP)
    time.sleep(liveness.HANG_TIMEOUT + 2)
    beat.send_signal(signal.SIGCONT)
    eventually(lambda: beat.health()["last_tick_age"] < 1 and leads(beat))
    time.sleep(2)  # the watchdog has checked several times since
    assert beat.poll() is None
    eventually(lambda: leads(beat))


@pytest.mark.parametrize("fault", ["cut", "silent"])
@pytest.mark.processes
def test_a_beat_survives_an_outage_of_all_databases(beat, eventually, fault):
    eventually(lambda: leads(beat), within=30)
    database, cache, broker = (getattr(link, fault)() for link in beat.links)
    with database, cache, broker:
        time.sleep(20 if fault == "silent" else 8)  # an unresponsive server is noticed later
        assert beat.poll() is None, re.findall(r"thread \S+ hangs in '.*?'", beat.log())
        assert beat.health()["role"] == "standby"
    eventually(lambda: leads(beat), within=20)
    assert "hangs in" not in beat.log()


@pytest.mark.processes
def test_a_beat_waits_for_redis_as_long_as_its_url_demands(database, request, monkeypatch, eventually):
    with monkeypatch.context() as patch:
        patch.setenv("REDIS_URL", f"{os.environ['REDIS_URL']}?socket_timeout=6")
        beat = request.getfixturevalue("beat")
    eventually(lambda: leads(beat), within=30)
    _, cache, _ = beat.links
    with cache.silent():
        time.sleep(8)
    assert beat.poll() is None
    eventually(lambda: leads(beat), within=20)


def test_the_health_file_replaces_no_other_file(redis_client, tmp_path, caplog):
    (tmp_path / "app.log").write_text("mine")
    BeatStatus(Leases(redis_client, 1), tmp_path / "app.log").write_health()
    assert (tmp_path / "app.log").read_text() == "mine"
    assert "PUNCTUAL_HEALTH_PATH" in caplog.text

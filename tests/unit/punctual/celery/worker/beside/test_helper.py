"""The helper process of a connected worker, with the broker `memory://`."""

import json
import os
import signal
import subprocess
import sys

import psutil
import pytest
from support.stores import ROOT, poll

from punctual.celery.worker.beside.worker_state import WorkerState

PROGRAM = """
import json, os, socket, sys, threading, celery, punctual.celery

connection, peer = socket.socketpair()

def route(*args, **kwargs):
    try:
        is_connected = bool(connection.send(b"a query"))
    except ConnectionError:
        is_connected = False
    with open(sys.argv[1], "a") as file:
        print(json.dumps({"process": os.getpid(), "is_connected": is_connected}), file=file)

@celery.signals.worker_ready.connect
def ready(**_):
    with open(sys.argv[2], "w") as file:
        print(json.dumps([thread.name for thread in threading.enumerate()]), file=file)

app = celery.Celery("shop", broker="memory://", task_routes=[route])

@app.task(name="shop.sell")
def sell():
    pass

punctual.celery.connect(app)
app.Worker(pool="solo", quiet=True, without_mingle=True).start()
"""


def lines(path):
    return [json.loads(line) for line in path.read_text().splitlines(keepends=True) if line.endswith("\n")]


def has_ended(pid):
    try:
        return psutil.Process(pid).status() == psutil.STATUS_ZOMBIE
    except psutil.NoSuchProcess:
        return True


@pytest.fixture
def routed(tmp_path):
    """The file in which the app's router notes its calls."""
    (tmp_path / "routed").touch()
    return tmp_path / "routed"


@pytest.fixture
def worker(tmp_path, routed):
    (tmp_path / "threads").touch()
    command = [sys.executable, "-Wignore", "-c", PROGRAM, routed, tmp_path / "threads"]
    with subprocess.Popen(command, cwd=ROOT) as process:
        try:
            poll(lambda: process.poll() is not None or (lines(routed) and lines(tmp_path / "threads")), within=30)
            assert process.poll() is None
            yield process
        finally:
            process.kill()


def test_the_main_process_has_no_thread_of_punctual_and_calls_no_router(worker, routed, tmp_path):
    """A pool process would inherit the locks that such a thread holds."""
    [threads] = lines(tmp_path / "threads")
    assert [name for name in threads if not name.startswith("Timer")] == ["MainThread"]
    [helper] = psutil.Process(worker.pid).children()
    assert lines(routed)[0] == {"process": helper.pid, "is_connected": False}

    worker.kill()
    poll(lambda: has_ended(helper.pid), within=10)


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux shows that a process is stopped")
def test_a_stopped_worker_counts_as_frozen(worker):
    """Its helper then sends no heartbeats."""
    state = WorkerState(main_process=worker.pid)
    assert not state.is_frozen()
    worker.send_signal(signal.SIGSTOP)
    poll(state.is_frozen)


@pytest.mark.slow
def test_a_killed_helper_is_replaced_and_ends_only_with_its_worker(worker, routed):
    first = lines(routed)[0]["process"]
    os.kill(first, signal.SIGKILL)
    [second] = poll(lambda: {line["process"] for line in lines(routed)} - {first}, within=20)

    os.kill(second, signal.SIGTERM)  # as systemd sends it to all processes
    with pytest.raises(psutil.TimeoutExpired):
        psutil.Process(second).wait(timeout=0.5)
    worker.terminate()
    assert worker.wait(60) == 0
    assert has_ended(second)

"""A pool process that is replaced after a lasting change first waits for its threads and executors."""

import os
import signal

import psutil
import pytest
from support.stores import ON_ONE_BROKER, poll

pytestmark = ON_ONE_BROKER

NOW = {"type": "now"}
WITHIN = 20

MODULE = """
import atexit
import os
import threading
import time
from concurrent.futures import ProcessPoolExecutor, ThreadPoolExecutor
from pathlib import Path
import psutil
from celery import shared_task, signals

FOLDER = Path(__file__).parent
threads = ThreadPoolExecutor(1)
kept = []
memory = psutil.virtual_memory()
psutil.virtual_memory = lambda: memory._replace(available=0) if (FOLDER / "full").exists() else memory

def upload(name):
    while not (FOLDER / "gate").exists():
        time.sleep(0.05)
    (FOLDER / f"{name}.uploaded").touch()

def in_thread(name):
    threading.Thread(target=upload, args=[name]).start()

def in_timer(name):
    threading.Timer(0.1, upload, [name]).start()

def in_thread_pool(name):
    threads.submit(upload, "first")
    threads.submit(upload, name)

def in_process_pool(name):
    kept.append(ProcessPoolExecutor(1))
    kept[0].submit(upload, "first")
    kept[0].submit(upload, name)

def in_later_thread(name):
    threading.Thread(target=lambda: (upload("first"), in_thread(name))).start()

def in_later_thread_pool(name):
    threading.Thread(target=lambda: (upload("first"), in_thread_pool(name))).start()

@shared_task(name="render")
def render(way, seconds=0):
    os.chdir(FOLDER)
    atexit.register((FOLDER / "atexit").touch)
    threading.Thread(target=time.sleep, args=[600], daemon=True).start()
    (FOLDER / f"{way}.pid").write_text(str(os.getpid()))
    globals()[way](way)
    time.sleep(seconds)

@signals.worker_process_shutdown.connect
def note_shutdown(pid, **_):
    (FOLDER / f"{pid}.shutdown").touch()
"""

WAYS = ("in_thread", "in_timer", "in_thread_pool", "in_process_pool", "in_later_thread", "in_later_thread_pool")


@pytest.fixture
def start_worker(stack, tmp_path):
    def start(**env):
        (tmp_path / "pages.py").write_text(MODULE)
        path = os.pathsep.join([str(tmp_path), stack.env.get("PYTHONPATH", "")])
        worker = stack.start_worker(options="--concurrency=1", PUNCTUAL_TASK_MODULES="pages", PYTHONPATH=path, **env)
        poll(lambda: "render" in {target["name"] for target in stack.api.get("/targets").json()["items"]}, within=30)
        return worker

    return start


def render(stack, folder, way):
    """Execute a run, and return its process."""
    [run] = stack.ended(stack.create(target="render", args=[way], schedule=NOW), within=WITHIN)
    assert (run["state"], run["attempt"]) == ("succeeded", 1)
    return psutil.Process(int((folder / f"{way}.pid").read_text()))


def has_ended(process):
    try:
        return process.status() == psutil.STATUS_ZOMBIE
    except psutil.NoSuchProcess:
        return True


def test_background_work_ends_in_order_while_other_runs_continue(stack, start_worker, tmp_path):
    start_worker()
    processes = [render(stack, tmp_path, way) for way in WAYS]
    children = [child for process in processes for child in process.children()]
    assert not any((tmp_path / f"{process.pid}.shutdown").exists() for process in processes)

    (tmp_path / "gate").touch()

    poll(lambda: not any(process.is_running() for process in processes), within=5)
    assert {path.stem for path in tmp_path.glob("*.uploaded")} == {"first", *WAYS}
    assert all((tmp_path / f"{process.pid}.shutdown").exists() for process in processes)
    assert [has_ended(child) for child in children] == [True]
    assert not (tmp_path / "atexit").exists()


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGUSR2], ids=["stop", "drain"])
def test_a_stopping_worker_waits_for_background_work(stack, start_worker, tmp_path, number):
    worker = start_worker(PUNCTUAL_SHUTDOWN_GRACE="25")
    name = worker.hostname()
    process = render(stack, tmp_path, "in_thread")
    stack.ended(stack.create(target="debug.echo", schedule=NOW), within=WITHIN)
    worker.kill(number)
    poll(lambda: name not in stack.api.get("/cluster").text, within=WITHIN)
    process.terminate()  # as on a platform that signals all processes

    (tmp_path / "gate").touch()

    assert worker.container.wait(WITHIN) == 0
    assert (tmp_path / "in_thread.uploaded").exists()


def test_endless_work_ends_with_the_grace_period(stack, start_worker, tmp_path):
    start_worker(PUNCTUAL_SHUTDOWN_GRACE="1")
    process = render(stack, tmp_path, "in_process_pool")
    family = [process, *process.children()]
    assert stack.stop("worker") == 0
    poll(lambda: all(map(has_ended, family)), within=5)
    assert "ended by force" not in stack.tail("worker", lines=1000)


@pytest.mark.slow
def test_endless_work_ends_after_the_maximum_wait(stack, start_worker, tmp_path):
    start_worker()
    process = render(stack, tmp_path, "in_process_pool")
    family = [process, *process.children()]
    poll(lambda: all(map(has_ended, family)), within=40, every=0.5)
    assert f"pool process {process.pid} ends with unfinished" in stack.tail("worker", lines=1000)


def test_the_threads_of_a_run_that_timed_out_end_with_it(stack, start_worker, tmp_path):
    start_worker()
    task = stack.create(target="render", args=["in_thread", 600], timeout=1, schedule=NOW)
    assert [run["reason"] for run in stack.ended(task, within=WITHIN)] == ["timeout"]
    poll(lambda: not psutil.pid_exists(int((tmp_path / "in_thread.pid").read_text())), within=5)


def test_waiting_processes_do_not_pile_up_without_spare_memory(stack, start_worker, tmp_path):
    start_worker()
    (tmp_path / "full").touch()
    processes = [render(stack, tmp_path, "in_thread") for _ in range(8)]
    [run] = stack.ended(stack.create(target="render", args=["in_thread"], schedule=NOW), within=WITHIN)
    pid = int((tmp_path / "in_thread.pid").read_text())

    poll(lambda: not psutil.pid_exists(pid), within=5)
    assert run["state"] == "succeeded"
    assert not any(map(has_ended, processes))
    assert f"pool process {pid} ends with unfinished" in stack.tail("worker", lines=1000)
    (tmp_path / "gate").touch()

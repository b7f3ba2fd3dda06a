"""One table of behaviours for all executors, and faults of a worker. Settings and policies are the defaults."""

import signal
import time
from contextlib import contextmanager, suppress
from uuid import UUID

import psutil
import psycopg
import pytest
from support.nodes import Worker, WorkerContainer
from support.stores import BROKER, ROOT, poll

from drill import tcp_proxy

FOLDER = ROOT / "tests/strangers"
JOB = (FOLDER / "job.sh").as_posix()
OWN = ["pool", "loop", "thread"]
EVERYWHERE = pytest.mark.parametrize("executor", [*OWN, "other"])
FAULT = 6
"""Seconds, twice the shortest lease."""


@pytest.fixture(scope="module")
def stack(make_stack):
    """A stack with a connected app. The worker reaches PostgreSQL through `stack.link`."""
    stack = make_stack(BROKER)
    path = {"PYTHONPATH": f"{ROOT}:{FOLDER}"}
    stack.env |= {"PUNCTUAL_EXTERNAL_TARGETS": "other.*@other", "PUNCTUAL_SHELL": "on"}
    stack.link, url = tcp_proxy.database(stack.env["DATABASE_URL"])
    stack.start("web")
    stack.start("beat")
    stack.start("worker", DATABASE_URL=url, PUNCTUAL_TASK_MODULES="behaviours", **path)
    stack.wait_ready()
    env = {"PATH": stack.env["PATH"], "APP_BROKER_URL": stack.env["BROKER_URL"]} | path
    command = ["celery", "-A", "behaviours", "worker", "--concurrency=2"]
    stack.nodes["other", 1] = Worker(WorkerContainer(stack.engine.python("other", command, env, FOLDER)), stack.app)
    poll(lambda: "other.behave" in stack.api.get("/targets").text, within=60)
    yield stack
    stack.stop_all()
    stack.link.close()


def connect(stack):
    return psycopg.connect(stack.env["DATABASE_URL"].replace("+psycopg", ""))


def create(stack, executor, *args, **fields):
    if executor == "command":
        return stack.create(target="shell.run", args=[["sh", JOB, args[1]]], **{"schedule": {"type": "now"}} | fields)
    return stack.create(target=f"{executor}.behave", args=list(args), **{"schedule": {"type": "now"}} | fields)


def ended(stack, task):
    return stack.api.get(f"/runs/{stack.ended(task, within=60)[0]['id']}").json()


def outcomes(run):
    return [attempt["outcome"] for attempt in run["attempts"]]


class Job:
    """A program that an executor runs, judged by the file that it writes."""

    def __init__(self, stack, executor, folder, **fields):
        self.file = folder / executor
        self.file.touch()
        self.task = create(stack, executor, "job", str(self.file), **fields)

    def events(self):
        return self.file.read_text().split()[::2]

    def is_first_alive(self):
        with suppress(psutil.NoSuchProcess):
            return psutil.Process(int(self.file.read_text().split()[1])).status() != psutil.STATUS_ZOMBIE
        return False

    def end(self):
        self.file.with_suffix(".end").touch()


@pytest.fixture
def start_jobs(stack, tmp_path):
    jobs = []

    def start(executors, **fields):
        jobs.extend(Job(stack, executor, tmp_path, **fields) for executor in executors)
        poll(lambda: all(job.events() and stack.runs(job.task)[0]["started_at"] for job in jobs), within=30)
        return jobs

    yield start
    for job in jobs:
        stack.api.delete(f"/tasks/{job.task['id']}")
        job.end()


@EVERYWHERE
@pytest.mark.parametrize(
    ("args", "result"),
    [
        (["types"], {"values": ["2026-01-02", "2026-01-02T03:00:00+00:00", "1.50", str(UUID(int=1))]}),
        (["long"], "x" * 40_000),
        (["wrapped"], True),
    ],
    ids=["dates, decimals and UUIDs", "40 KB", "__call__ of the task class"],
)
def test_a_result_is_the_same_everywhere(stack, executor, args, result):
    assert ended(stack, create(stack, executor, *args))["result"] == result


@EVERYWHERE
def test_a_long_line_is_kept_whole(stack, executor):
    line = " ".join(map(str, range(3000)))
    run = ended(stack, create(stack, executor, "print", line))
    assert stack.api.get(f"/runs/{run['id']}/output").text == f"{line}\n"


@EVERYWHERE
def test_a_busy_receiver_costs_no_attempt_and_pauses_the_limit(stack, executor):
    stack.api.put(f"/limits/{executor}", json={"concurrency": 1}).raise_for_status()
    assert outcomes(ended(stack, create(stack, executor, "busy", limit=executor))) == ["busy", "succeeded"]
    with connect(stack) as connection:
        assert connection.execute("SELECT paused_until FROM limits WHERE name = %s", [executor]).fetchone()[0]


@EVERYWHERE
def test_a_run_is_repeated_after_a_crash(stack, executor):
    assert outcomes(ended(stack, create(stack, executor, "crash", 1))) == ["lost", "succeeded"]


def test_a_command_is_repeated_after_a_crash_of_its_reaper(stack):
    argv = ["sh", "-c", '[ "$PUNCTUAL_ATTEMPT" = 2 ] || { kill -9 $PPID; sleep 30; }']
    task = stack.create(target="shell.run", args=[argv], schedule={"type": "now"})
    assert outcomes(ended(stack, task)) == ["lost", "succeeded"]


def test_a_task_that_always_kills_its_process_fails(stack):
    runs = [ended(stack, task) for task in [create(stack, executor, "crash", 99) for executor in ("pool", "loop")]]
    assert [(run["state"], outcomes(run)) for run in runs] == [("failed", ["lost"] * 3)] * 2


def test_an_attempt_that_postgresql_shows_as_lost_is_stopped_with_its_children(stack, start_jobs):
    jobs = start_jobs([*OWN, "command", "other"])
    with connect(stack) as connection:
        connection.execute(
            "UPDATE runs SET state = 'failed', reason = 'lost', finished_at = now() WHERE state = 'running'"
        )
    poll(lambda: not any(job.is_first_alive() for job in jobs), within=30)
    assert [(job.events(), ended(stack, job.task)["state"]) for job in jobs] == [(["start"], "failed")] * 5


def test_a_worker_without_postgresql_stops_its_lost_attempts_when_the_broker_notifies_it(stack, start_jobs):
    jobs = start_jobs([*OWN, "command"])
    with stack.link.cut():
        poll(lambda: not any(job.is_first_alive() for job in jobs), within=60)
    for job in jobs:
        job.end()
    for job in jobs:
        assert outcomes(ended(stack, job.task)) == ["lost", "succeeded"]
        assert job.events() == ["start", "start", "end"]


@contextmanager
def stalled(stack):
    worker = psutil.Process(stack.nodes["worker", 1].container.process.pid)
    processes = [worker, *worker.children(recursive=True)]

    def send(number):
        for process in processes:
            with suppress(psutil.NoSuchProcess):
                process.send_signal(number)

    send(signal.SIGSTOP)
    try:
        yield
    finally:
        send(signal.SIGCONT)


@pytest.mark.parametrize("fault", [stalled, lambda stack: stack.link.cut()], ids=["stall", "no PostgreSQL"])
def test_a_long_job_survives_a_short_fault_and_no_slot_runs_beside_it(stack, start_jobs, fault):
    jobs = start_jobs([*OWN, "command"], schedule={"type": "interval", "every": 2})
    with connect(stack) as connection:
        connection.execute("UPDATE runs SET attempt_started_at = now() - interval '1 min' WHERE state = 'running'")
    with fault(stack):
        time.sleep(FAULT)
    *others, cancelled = jobs
    for job in jobs:
        stack.api.post(f"/tasks/{job.task['id']}/pause", json={}).raise_for_status()
    stack.api.post(f"/runs/{stack.runs(cancelled.task)[0]['id']}/cancel").raise_for_status()
    for job in others:
        job.end()
        assert (outcomes(ended(stack, job.task)), job.events()) == (["succeeded"], ["start", "end"])
    assert (ended(stack, cancelled.task)["state"], cancelled.events()) == ("cancelled", ["start"])


def test_heartbeats_continue_while_the_tables_of_statistics_are_locked(stack, start_jobs):
    [job] = start_jobs(["pool"])
    with connect(stack) as connection:
        connection.execute("LOCK targets, nodes, durations IN EXCLUSIVE MODE")
        ended(stack, stack.create(schedule={"type": "now"}))  # the worker now waits to store a duration
        has_continued = "SELECT max(seen_at) > now() + interval '4 s' FROM heartbeats"
        poll(lambda: connection.execute(has_continued).fetchone()[0], within=30)
    job.end()
    assert outcomes(ended(stack, job.task)) == ["succeeded"]


def test_an_attempt_that_a_living_worker_does_not_execute_is_rescued(stack, start_jobs):
    [job] = start_jobs(["pool"])
    task = stack.create(schedule={"type": "now"})
    run = ended(stack, task)
    with connect(stack) as connection:
        connection.execute("UPDATE runs SET state = 'running', finished_at = NULL WHERE id = %s", [run["id"]])
    assert outcomes(ended(stack, task)) == ["lost", "succeeded"]
    assert job.is_first_alive()


def test_a_timeout_ends_a_function_in_a_thread_and_the_program_that_it_waits_for(stack, start_jobs):
    [job] = start_jobs(["thread"], timeout=2)
    run = ended(stack, job.task)
    assert (run["reason"], run["error"]["type"], job.is_first_alive()) == ("timeout", "SoftTimeLimitExceeded", False)


def test_the_pool_does_not_grow_for_runs_that_it_cannot_claim(stack):
    worker = psutil.Process(stack.nodes["worker", 1].container.process.pid)
    with stack.link.cut():
        create(stack, "pool", "return")
        time.sleep(FAULT / 2)
        before = len(worker.children())
        tasks = [create(stack, "pool", "return", retry={"max_lost": 0}) for _ in range(before + 8)]
        time.sleep(2)
        assert len(worker.children()) < before + 8
    assert {ended(stack, task)["state"] for task in tasks} == {"succeeded"}


def test_the_pool_grows_for_waiting_functions_without_more_connections(stack, tmp_path):
    file = tmp_path / "many"
    file.touch()
    tasks = [create(stack, "pool", "job", str(file)) for _ in range(24)]
    try:
        poll(lambda: file.read_text().count("start") == 24, within=60)
        assert len(stack.link._sockets) / 2 <= 12 * max(1, psutil.cpu_count() / 2)
    finally:
        file.with_suffix(".end").touch()
    assert {ended(stack, task)["state"] for task in tasks} == {"succeeded"}

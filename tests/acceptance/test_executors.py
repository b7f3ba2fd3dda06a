"""One table of behaviours for all executors, and faults of a worker. Settings and policies are the defaults."""

import re
import signal
import sys
import time
from contextlib import contextmanager, suppress
from pathlib import Path
from uuid import UUID

import httpx
import psutil
import pytest
from support import pythons
from support.jobs import CALLS, FOLDER, OWN, PLAIN_CALLS, Job, connect, create, ended, is_alive, outcomes
from support.nodes import Worker, WorkerContainer
from support.stores import BROKER, ROOT, poll

from drill import tcp_proxy

WITH_CELERY = pytest.mark.parametrize("executor", [*OWN, "other"])
EVERYWHERE = pytest.mark.parametrize("executor", [*OWN, "other", *CALLS])
FAULT = 6
"""Seconds, twice the shortest lease."""


@pytest.fixture(scope="module")
def stack(make_stack):
    """A stack with a connected app. The worker reaches PostgreSQL through `stack.link`."""
    for age in ("oldest", "newest"):  # now, because a download would use up the timeouts of other jobs
        with suppress(pytest.skip.Exception):  # only the tests that use this Python are skipped
            pythons.empty(age)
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


@pytest.fixture
def start_jobs(stack, tmp_path):
    jobs = []

    def start(executors, **fields):
        new = [Job(stack, executor, tmp_path, **fields) for executor in executors]
        jobs.extend(new)
        poll(lambda: all(job.events() and stack.runs(job.task)[0]["started_at"] for job in new), within=30)
        return new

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
    ],
    ids=["dates, decimals and UUIDs", "40 KB"],
)
def test_a_result_is_the_same_everywhere(stack, executor, args, result):
    assert ended(stack, create(stack, executor, *args))["result"] == result


@WITH_CELERY
def test_the_class_of_a_task_can_wrap_its_call(stack, executor):
    assert ended(stack, create(stack, executor, "wrapped"))["result"] is True


@WITH_CELERY
def test_a_target_gets_the_headers_of_its_task(stack, executor):
    task = create(stack, executor, "header", "tenant", message_headers={"tenant": "acme"})
    assert ended(stack, task)["result"] == ["acme", "acme"]


@EVERYWHERE
def test_a_long_line_is_kept_whole(stack, executor):
    line = " ".join(map(str, range(3000)))
    run = ended(stack, create(stack, executor, "print", line))
    assert stack.api.get(f"/runs/{run['id']}/output").text == f"{line}\n"


@EVERYWHERE
def test_the_exit_code_of_a_function_decides_its_outcome(stack, executor):
    tasks = [create(stack, executor, "exit", code, retry={"max_lost": 0}) for code in (0, None, 3, "")]
    assert [ended(stack, task)["state"] for task in tasks] == ["succeeded", "succeeded", "failed", "failed"]


@pytest.mark.parametrize("executor", ["pool", "other", *PLAIN_CALLS])
def test_an_exit_from_a_signal_handler_is_no_success(stack, executor):
    assert ended(stack, create(stack, executor, "exit at signal", retry={"max_lost": 0}))["state"] == "failed"


@EVERYWHERE
def test_the_error_of_a_function_that_has_swallowed_its_timeout_names_the_timeout(stack, executor):
    run = ended(stack, create(stack, executor, "ignore errors", timeout=2))
    assert (run["state"], run["reason"], run["result"]) == ("failed", "timeout", None)
    assert run["error"]["message"].startswith("It did not end within its timeout.")
    assert ("declare soft_time_limit" in run["error"]["message"]) == (executor not in CALLS)


@EVERYWHERE
@pytest.mark.parametrize("kind", ["awaitable", "generator", "map", "list of coroutines", "nested tasks"])
def test_a_function_that_returns_code_which_has_not_run_fails(stack, executor, kind):
    run = ended(stack, create(stack, executor, "return unrun", kind))
    assert (run["state"], run["error"]["type"]) == ("failed", "TypeError")
    assert "whose code has not run" in run["error"]["message"]


@EVERYWHERE
@pytest.mark.parametrize(
    ("members", "error", "attempts"),
    [
        (["permanent"], "PermanentFailure", 1),
        (["plain", "later", "permanent"], "PermanentFailure", 1),
        (["plain"], "ValueError", 2),
        (["busy", "plain"], "ValueError", 2),
    ],
    ids=["permanent", "mixed", "plain", "busy and plain"],
)
def test_the_members_of_an_exception_group_decide_the_retry(stack, executor, members, error, attempts):
    run = ended(stack, create(stack, executor, "group", members, retry={"max_attempts": 2, "backoff": 1}))
    assert (run["error"]["type"], run["error"]["message"], run["attempt"]) == (error, members[-1], attempts)
    assert all(f": {member}" in run["error"]["traceback"] for member in members)


@EVERYWHERE
def test_a_skip_ends_a_run_without_a_retry(stack, executor):
    run = ended(stack, create(stack, executor, "skip", "no files", retry={"max_attempts": 2}))
    assert (run["state"], run["result"], run["error"]) == ("skipped", "no files", None)
    assert outcomes(run) == ["nothing_to_do"]


@EVERYWHERE
def test_a_function_reads_its_last_success_except_in_a_connected_app(stack, executor):
    task = create(stack, executor, "once", "first")
    first = ended(stack, task)
    if executor == "other":
        assert first["error"]["message"].startswith("A connected app cannot read last_success.")
        return
    second = stack.api.post(f"/tasks/{task['id']}/run").json()
    second = stack.api.get(f"/runs/{second['id']}", params={"wait": 20}).json()
    assert second["result"] == f"{first['id']} returned first"


def test_a_python_script_that_hangs_has_its_printed_lines(stack):
    argv = [sys.executable, "-c", "import time; print('step 1'); time.sleep(300)"]
    task = stack.create(target="shell.run", args=[argv], schedule={"type": "now"})
    [run] = poll(lambda: stack.runs(task))
    poll(lambda: stack.api.get(f"/runs/{run['id']}/output").text == "step 1\n", within=30)
    stack.api.post(f"/runs/{run['id']}/cancel").raise_for_status()
    assert ended(stack, task)["state"] == "cancelled"


@EVERYWHERE
def test_a_busy_receiver_costs_no_attempt_and_pauses_the_limit(stack, executor):
    stack.api.put(f"/limits/{executor}", json={"concurrency": 1}).raise_for_status()
    assert outcomes(ended(stack, create(stack, executor, "busy", limit=executor))) == ["busy", "succeeded"]
    with connect(stack) as connection:
        assert connection.execute("SELECT paused_until FROM limits WHERE name = %s", [executor]).fetchone()[0]


@pytest.mark.parametrize("executor", OWN)
def test_a_function_that_returns_after_self_retry_is_repeated(stack, executor):
    assert outcomes(ended(stack, create(stack, executor, "retry without raising"))) == ["failed", "succeeded"]


@EVERYWHERE
def test_a_run_is_repeated_after_a_crash(stack, executor):
    assert outcomes(ended(stack, create(stack, executor, "crash", 1))) == ["lost", "succeeded"]


def test_a_command_is_repeated_after_a_crash_of_its_reaper(stack):
    argv = ["sh", "-c", '[ "$PUNCTUAL_ATTEMPT" = 2 ] || { kill -9 $PPID; sleep 30; }']
    task = stack.create(target="shell.run", args=[argv], schedule={"type": "now"})
    assert outcomes(ended(stack, task)) == ["lost", "succeeded"]


def test_a_task_that_always_kills_its_process_fails(stack):
    executors = ["pool", "loop", *PLAIN_CALLS]
    runs = [ended(stack, task) for task in [create(stack, executor, "crash", 99) for executor in executors]]
    assert [(run["state"], outcomes(run)) for run in runs] == [("failed", ["lost"] * 3)] * len(executors)


def test_an_attempt_that_postgresql_shows_as_lost_is_stopped_with_its_children(stack, start_jobs):
    jobs = start_jobs([*OWN, "command", *PLAIN_CALLS, "other"])
    with connect(stack) as connection:
        connection.execute(
            "UPDATE runs SET state = 'failed', reason = 'lost', finished_at = now() WHERE state = 'running'"
        )
    poll(lambda: not any(job.is_first_alive() for job in jobs), within=30)
    assert [(job.events(), ended(stack, job.task)["state"]) for job in jobs] == [(["start"], "failed")] * 7


def test_a_worker_without_postgresql_stops_its_lost_attempts_when_the_broker_notifies_it(stack, start_jobs):
    jobs = start_jobs([*OWN, *PLAIN_CALLS, "command"])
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
    jobs = start_jobs([*OWN, *PLAIN_CALLS, "command"], schedule={"type": "interval", "every": 2})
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


@pytest.mark.parametrize("cause", ["timeout", "cancellation"])
def test_all_programs_of_an_attempt_have_ended_when_its_end_is_recorded(stack, start_jobs, cause):
    jobs = start_jobs(
        [*OWN, "command", *PLAIN_CALLS, "other"], behaviour="pipeline", timeout=8 if cause == "timeout" else 300
    )
    poll(lambda: all(len(job.pids()) == 2 for job in jobs), within=30)
    for job in jobs if cause == "cancellation" else ():
        stack.api.post(f"/runs/{stack.runs(job.task)[0]['id']}/cancel").raise_for_status()
    for job in jobs:
        run = ended(stack, job.task)
        assert (run["reason"], job.events()) == ("timeout" if cause == "timeout" else "by_user", ["start", "start"])
        assert not any(map(is_alive, job.pids())), run["target"]


def test_a_timeout_ends_the_processes_of_a_process_pool_executor(stack, start_jobs):
    for job in start_jobs([*OWN, *PLAIN_CALLS], behaviour="job in a process", timeout=8):
        assert (ended(stack, job.task)["reason"], job.is_first_alive()) == ("timeout", False)


@pytest.mark.parametrize("method", ["fork", "spawn"])
@pytest.mark.parametrize("executor", [*OWN, *PLAIN_CALLS])
def test_a_function_may_use_a_process_pool_executor(stack, executor, method):
    assert ended(stack, create(stack, executor, "processes", method))["result"] == [1, 2]


def test_the_programs_of_a_crashed_process_are_killed(stack, start_jobs):
    jobs = start_jobs([*OWN, *PLAIN_CALLS, "other"], retry={"max_lost": 0})
    # All are found before the first kill, because two jobs may share a process.
    for process in {psutil.Process(job.pids()[0]).parent() for job in jobs}:
        process.kill()
    for job in jobs:
        assert (ended(stack, job.task)["reason"], job.is_first_alive()) == ("lost", False)


@pytest.mark.parametrize("executor", ["pool", "thread"])
def test_a_timeout_inside_of_logging_affects_no_other_run(stack, start_jobs, executor):
    [bystander] = start_jobs([executor], behaviour="log")
    # several, so that one of them shares the process of the bystander
    tasks = [create(stack, executor, "keep the log closed", timeout=seconds) for seconds in (1, 2, 3, 4)]
    assert {ended(stack, task)["reason"] for task in tasks} == {"timeout"}
    bystander.end()
    assert outcomes(ended(stack, bystander.task)) == ["succeeded"]


@pytest.mark.parametrize("executor", ["pool", "thread", *PLAIN_CALLS])
def test_a_log_handler_does_not_swallow_a_timeout(stack, executor):
    run = ended(stack, create(stack, executor, "log slowly", timeout=2))
    assert (run["reason"], run["error"]["type"]) == ("timeout", "SoftTimeLimitExceeded")


@pytest.mark.parametrize("cause", ["timeout", "cancellation"])
def test_the_traceback_of_an_interrupted_call_shows_where_its_function_was(stack, start_jobs, cause):
    jobs = start_jobs(CALLS, timeout=6 if cause == "timeout" else 300)
    for job in jobs if cause == "cancellation" else ():
        stack.api.post(f"/runs/{stack.runs(job.task)[0]['id']}/cancel").raise_for_status()
    for job in jobs:
        run = ended(stack, job.task)
        assert run["reason"] == ("timeout" if cause == "timeout" else "by_user")
        assert re.search(r'behaviours.py", line \d+, in behave', run["error"]["traceback"])


def test_a_call_removes_its_temporary_folder_if_its_worker_dies(stack, start_jobs):
    [job] = start_jobs(["oldest"], retry={"max_lost": 0})
    python = psutil.Process(job.pids()[0]).parent()
    folder = Path(python.cmdline()[1]).parents[1]
    assert folder.name.startswith("punctual-call-")
    python.parent().parent().kill()
    assert ended(stack, job.task)["reason"] == "lost"
    poll(lambda: not folder.exists(), within=30)


def test_a_call_that_ignores_its_timeout_is_killed(stack, start_jobs):
    for job in start_jobs(PLAIN_CALLS, behaviour="block", timeout=4):
        run = ended(stack, job.task)
        assert (run["reason"], job.is_first_alive()) == ("timeout", False)
        assert ", in block\n" in run["error"]["traceback"]


def test_a_process_whose_target_does_not_end_is_replaced_after_its_other_runs(stack, start_jobs):
    bystanders = start_jobs(OWN)
    blocked = start_jobs(OWN, behaviour="block", timeout=2)
    assert [ended(stack, job.task)["reason"] for job in blocked] == ["timeout"] * 3
    assert {ended(stack, task)["state"] for task in [create(stack, each, "return") for each in OWN]} == {"succeeded"}
    for job in bystanders:
        job.end()
        assert (outcomes(ended(stack, job.task)), job.events()) == (["succeeded"], ["start", "end"])
    poll(lambda: not any(job.is_first_alive() for job in blocked), within=30)


def test_the_beats_end_an_attempt_that_has_outlived_its_timeout(stack, start_jobs):
    jobs = start_jobs([*OWN, "command", *PLAIN_CALLS, "other"])
    with connect(stack) as connection:
        connection.execute("UPDATE runs SET attempt_started_at = now() - interval '6 min' WHERE state = 'running'")
    for job in jobs:
        [run] = stack.ended(job.task, within=90)  # a beat first needs 30 s of contact with PostgreSQL
        assert (run["reason"], run["error"]["type"]) == ("timeout", "TimeoutOverrun")
        assert stack.api.get("/incidents", params={"task_id": job.task["id"]}).json()["items"]
    poll(lambda: not any(job.is_first_alive() for job in jobs), within=30)


def test_a_worker_that_cannot_record_an_outcome_is_not_ready(stack, start_jobs):
    def is_reported():
        return "has stalled" in httpx.get(f"http://127.0.0.1:{stack.port}/readyz?deep=1", timeout=30).text

    def ping():
        name = stack.nodes["worker", 1].hostname()
        [answer] = stack.app.control.ping([name], timeout=30)
        return answer[name]

    [job] = start_jobs(["loop"])
    with connect(stack) as connection:
        connection.execute("SELECT FROM runs WHERE task_id = %s FOR UPDATE", [job.task["id"]])
        job.end()
        poll(is_reported, within=60, every=0.5)
        assert "error" in ping()
    assert outcomes(ended(stack, job.task)) == ["succeeded"]
    poll(lambda: ping() == {"ok": "pong"} and not is_reported(), within=30)


def test_a_loud_command_keeps_the_start_and_the_end_of_its_output(stack):
    script = "echo first; yes loud | head -c 2000000000; echo last; echo why >&2"
    run = ended(stack, stack.create(target="shell.run", args=[["sh", "-c", script]], schedule={"type": "now"}))
    text = stack.api.get(f"/runs/{run['id']}/output").text
    kept, omitted = re.sub(r"\n… \d+ bytes left out: .+ …\n", "", text), re.findall(r"… (\d+) bytes", text)
    assert (text[:11], text.split()[-2:]) == ("first\nloud\n", ["last", "why"])
    assert len(kept) + sum(map(int, omitted)) == 2_000_000_000 + len("first\nlast\nwhy\n")
    assert (run["result"]["stdout"][-10:], run["result"]["stderr"]) == ("loud\nlast\n", "why\n")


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

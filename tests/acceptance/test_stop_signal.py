"""SIGTERM to every process of a worker, as Heroku sends it."""

import os
import signal
from contextlib import suppress

import psutil
import pytest
from support.jobs import JOB, OWN, Job, ended, outcomes
from support.stack_runs import with_modules
from support.stores import ON_ONE_BROKER, poll

pytestmark = ON_ONE_BROKER

SETTINGS = with_modules("behaviours") | {"PUNCTUAL_SHELL": "on", "PUNCTUAL_SHUTDOWN_GRACE": "120"}
ONCE = {"max_lost": 0, "max_attempts": 1}


class Script(Job):
    """A command that runs a line of shell code as its SIGTERM handler, and fails after the job."""

    def __init__(self, stack, file, trap):
        self.file = file
        file.touch()
        argv = ["sh", "-c", f"trap '{trap}' TERM; . {JOB}; sleep 3; exit 3", "sh", str(file)]
        self.task = stack.create(target="shell.run", args=[argv], schedule={"type": "now"})


@pytest.fixture
def worker(stack):
    node = stack.start_worker(options="--concurrency=8", **SETTINGS)
    poll(lambda: "pool.behave" in stack.api.get("/targets").text, within=30)
    return node


def test_functions_get_their_grace_period_and_programs_count_as_interrupted(stack, worker, tmp_path):
    functions = [Job(stack, executor, tmp_path, "log", retry=ONCE) for executor in OWN]
    repeated = [Job(stack, "command", tmp_path), Job(stack, "pool", tmp_path), Job(stack, "thread", tmp_path)]
    repeated += [Job(stack, "pool", tmp_path, "check_late"), Job(stack, "pool", tmp_path, "exit at signal")]
    repeated.append(Job(stack, "pool", tmp_path, "unchecked"))
    functions += [Job(stack, executor, tmp_path, "log after a program", retry=ONCE) for executor in ("pool", "thread")]
    at_most_once = Job(stack, "command", tmp_path, "once", retry=ONCE)
    catching = Script(stack, tmp_path / "catching", trap="exit 1")
    ignoring = Script(stack, tmp_path / "ignoring", trap="")
    jobs = [*functions, *repeated, at_most_once, catching, ignoring]
    poll(lambda: all(job.events() for job in jobs), within=60)
    main = psutil.Process(worker.container.process.pid)
    for process in [*main.children(recursive=True), main]:
        with suppress(psutil.NoSuchProcess):
            process.terminate()
    stack.start_worker(2, **SETTINGS)
    for job in jobs:
        job.end()
    assert [outcomes(ended(stack, job.task)) for job in functions] == [["succeeded"]] * 5
    assert [outcomes(ended(stack, job.task)) for job in repeated] == [["requeued", "succeeded"]] * 6
    assert (ended(stack, at_most_once.task)["reason"], at_most_once.events()) == ("lost", ["start"])
    assert outcomes(ended(stack, catching.task)) == ["requeued", "failed"]
    assert outcomes(ended(stack, ignoring.task)) == ["failed"]
    assert worker.container.wait(within=60) == 0
    stack.stop("worker", 2)


def test_without_a_shutdown_the_signal_fails_a_program_and_ends_a_pool_process(stack, worker, tmp_path):
    jobs = [Job(stack, "command", tmp_path), Job(stack, "pool", tmp_path)]
    jobs.append(Job(stack, "pool", tmp_path, "block", retry=ONCE))
    poll(lambda: all(job.events() for job in jobs), within=60)
    for job in jobs:
        os.kill(job.pids()[0], signal.SIGTERM)
    assert [outcomes(ended(stack, job.task)) for job in jobs] == [["failed"], ["failed"], ["lost"]]


def test_a_signal_to_the_workers_group_lets_a_command_finish_once(stack, worker, tmp_path):
    job = Job(stack, "command", tmp_path)
    poll(job.events, within=60)
    main = psutil.Process(worker.container.process.pid)
    for process in [main, *main.children(recursive=True)]:  # as dumb-init sends it
        with suppress(psutil.NoSuchProcess, ProcessLookupError):
            if os.getsid(process.pid) == os.getsid(main.pid):
                process.terminate()
    job.end()
    assert worker.container.wait(within=60) == 0
    assert (outcomes(ended(stack, job.task)), job.events()) == (["succeeded"], ["start", "end"])

"""`shell.run` with real programs: their output, and that none of their processes remain."""

import asyncio
import io
import os
import re
import signal
import subprocess
import sys
import time
import tracemalloc
from contextlib import redirect_stderr, redirect_stdout
from datetime import UTC, datetime
from functools import partial
from pathlib import Path
from types import SimpleNamespace
from uuid import uuid4

import psutil
import pytest
from billiard.exceptions import SoftTimeLimitExceeded
from support.stores import ROOT, poll

import punctual
from app import settings
from app.arguments import variables
from app.messages import RunReference
from workers import programs
from workers.attempt import outcomes, output
from workers.cancellation import Cancelled
from workers.targets import shell
from workers.targets.shell import ProgramFailed

SECRETS = ("DATABASE_URL", "REDIS_URL", "BROKER_URL", "SECRET_KEY", "PUNCTUAL_ADMIN_KEY", "PUNCTUAL_WEBHOOK_SECRET")


@pytest.fixture
def marker():
    """The id of the run, which all processes of a program have in their environment. At the end, none may be left."""
    marker = uuid4().hex
    yield marker
    for pid in marked_processes(marker):
        os.kill(pid, signal.SIGKILL)


def marked_processes(marker):
    """Return the processes with the marker in their environment."""
    pids = []
    for environ in Path("/proc").glob("[0-9]*/environ"):
        try:
            if f"PUNCTUAL_RUN={marker}".encode() in environ.read_bytes().split(b"\0"):
                pids.append(int(environ.parent.name))
        except OSError:
            continue
    return pids


def call(argv, marker="the-run", **kwargs):
    """Call the target as a worker does. Return the program's output and error output."""
    run = punctual.CurrentRun(id=marker, task_id="", task_name="a task", scheduled_for=datetime.now(UTC))
    with punctual.running(run), redirect_stdout(io.StringIO()) as stdout, redirect_stderr(io.StringIO()) as stderr:
        try:
            assert shell.run.run(argv, **kwargs)["code"] == 0
        except BaseException as exc:
            exc.printed = stdout.getvalue(), stderr.getvalue()
            raise
    return stdout.getvalue(), stderr.getvalue()


@pytest.fixture
def interrupt_after(tmp_path):
    """Return a function that raises the soft time limit or a cancellation after some seconds.

    It also waits for the program to create the file `ready` in `tmp_path`, because a start may take longer.
    """
    handler = signal.getsignal(signal.SIGALRM)

    def call(seconds, raised=SoftTimeLimitExceeded):
        def interrupt(*_):
            if (tmp_path / "ready").exists():
                call.interrupted_at = time.monotonic()
                raise raised
            signal.setitimer(signal.ITIMER_REAL, seconds)

        signal.signal(signal.SIGALRM, interrupt)
        signal.setitimer(signal.ITIMER_REAL, seconds)

    yield call
    signal.setitimer(signal.ITIMER_REAL, 0)
    signal.signal(signal.SIGALRM, handler)


def python(code):
    return [sys.executable, "-c", code]


def test_both_output_streams_of_a_program_are_captured():
    assert call(["sh", "-c", "echo out; echo err >&2"]) == ("out\n", "err\n")


def print_in_two_steps(folder, stdout, stderr):
    script = "echo first; until [ -e busy ]; do sleep 0.01; done; echo last; echo why >&2; touch printed"
    argv, env = ["sh", "-c", script], {"PATH": os.defpath}
    asyncio.run(programs.run(argv, env, str(folder), stdout, stderr, deadline=time.monotonic() + 60, on_wait=print))


def wait_for_last_lines(folder):
    (folder / "busy").touch()
    poll((folder / "printed").exists, within=60)


def test_error_output_does_not_overtake_earlier_output_while_the_worker_is_busy(tmp_path):
    chunks = []

    def read_slowly(chunk):
        chunks.append(chunk)
        wait_for_last_lines(tmp_path)

    print_in_two_steps(tmp_path, read_slowly, chunks.append)
    assert b"".join(chunks) == b"first\nlast\nwhy\n"


def test_an_interruption_while_output_is_processed_loses_no_error_output(tmp_path):
    errors = []

    def interrupt(chunk):
        wait_for_last_lines(tmp_path)
        if chunk == b"last\n":
            raise SoftTimeLimitExceeded

    with pytest.raises(SoftTimeLimitExceeded):
        print_in_two_steps(tmp_path, interrupt, errors.append)
    assert b"".join(errors) == b"why\n"


def test_arguments_are_not_interpreted_by_a_shell():
    assert call(["echo", "$HOME; ls *", "`id`"])[0] == "$HOME; ls * `id`\n"


@pytest.mark.parametrize("argv", ["ls -l", [], [""], ["ls", 1], None, {"a": "b"}, [["ls"]]])
def test_arguments_must_be_a_list_of_strings(argv):
    with pytest.raises(ValueError, match="array of strings"):
        call(argv)


@pytest.mark.parametrize("options", [{"env": {"A": 1}}, {"env": ["A=1"]}, {"cwd": 1}])
def test_invalid_values_for_env_and_cwd_are_rejected(options):
    with pytest.raises(ValueError, match="must be"):
        call(["true"], **options)


@pytest.mark.parametrize(
    ("program", "message"),
    [
        ("echo working; echo warning >&2; echo out of paper >&2; exit 3", "out of paper (sh ended with code 3)"),
        ("echo just this; exit 1", "just this (sh ended with code 1)"),
        ("exit 2", "sh ended with code 2"),
    ],
)
def test_a_failed_program_fails_with_its_last_line(program, message):
    with pytest.raises(ProgramFailed, match=f"^{re.escape(message)}$"):
        call(["sh", "-c", program])


def test_the_last_line_of_a_failed_program_is_shortened():
    with pytest.raises(ProgramFailed, match="x the end") as caught:
        call(python("import sys; sys.exit('x' * 100_000 + ' the end')"))
    assert len(str(caught.value)) < 4096


@pytest.mark.parametrize(
    ("program", "raised"),
    [
        ("exit 3", None),
        ("kill -9 $$", None),
        ("sleep 300 & : >ready; wait", SoftTimeLimitExceeded),
        ("trap 'echo end; exit 4' TERM; sleep 300 & : >ready; wait", Cancelled),
    ],
)
def test_the_output_of_a_failed_attempt_is_stored_to_its_end(interrupt_after, tmp_path, program, raised):
    if raised:
        interrupt_after(1, raised)
    with pytest.raises(raised or ProgramFailed) as caught:
        call(["sh", "-c", f"echo out; echo err >&2; {program}"], cwd=str(tmp_path))
    assert caught.value.printed == ("out\nend\n" if "echo end" in program else "out\n", "err\n")


def test_the_error_of_a_program_that_cannot_start_has_no_traceback(tmp_path):
    for argv, cwd in ((["no-such-program"], None), (["pwd"], str(tmp_path / "none")), (["a\0b"], None)):
        with pytest.raises(ProgramFailed) as caught:
            call(argv, cwd=cwd)
        assert outcomes.describe(caught.value)["traceback"] is None


@pytest.mark.parametrize(("number", "name"), [(9, "SIGKILL"), (40, "40")])
def test_if_a_signal_ends_a_program_the_run_fails_and_names_the_signal(number, name):
    with pytest.raises(ProgramFailed, match=f"was ended by signal {name}"):
        call(["sh", "-c", f"kill -{number} $$"])


@pytest.mark.parametrize(
    ("argv", "message"),
    [
        (["no-such-program"], "cannot start no-such-program: No such file or directory"),
        (["/etc/passwd"], "cannot start /etc/passwd: Permission denied"),
    ],
)
def test_the_error_of_a_program_that_cannot_start_names_the_reason(argv, message):
    with pytest.raises(ProgramFailed, match=message):
        call(argv)


def test_the_error_names_a_missing_working_directory(tmp_path):
    assert call(["pwd"], cwd=str(tmp_path))[0] == f"{tmp_path}\n"
    with pytest.raises(ProgramFailed, match=r"^cannot start pwd: .*no-such-directory"):
        call(["pwd"], cwd=str(tmp_path / "no-such-directory"))


def test_a_program_gets_only_few_variables_of_the_workers_environment(monkeypatch):
    settings.load()  # an earlier test may have cleared it, and these variables are not valid
    for name in SECRETS:
        monkeypatch.setenv(name, f"secret of {name}")
        monkeypatch.setenv(f"{name}_FILE", "/run/secrets/x")
    monkeypatch.setenv("AWS_SECRET_ACCESS_KEY", "secret")
    output = call(["env"], env={"MINE": "1", "LANG": "C.UTF-8"})[0]
    names = {line.partition("=")[0] for line in output.splitlines()}
    run = {"PUNCTUAL_TASK", "PUNCTUAL_RUN", "PUNCTUAL_SCHEDULED_FOR", "PUNCTUAL_ATTEMPT", "RUN_ID"}
    run |= {"PUNCTUAL_PLANNED_FOR"}
    assert names <= {*variables.INHERITED, *run, "MINE", "PYTHONUNBUFFERED"}
    assert {"PATH", *run, "MINE"} <= names
    assert "secret" not in output
    assert "LANG=C.UTF-8\n" in output


def test_a_program_inherits_no_open_files_of_the_worker(tmp_path):
    with (tmp_path / "secret").open("w") as secret:
        os.set_inheritable(secret.fileno(), True)  # a library might do this by mistake
        open_files = call(["ls", "-l", "/proc/self/fd"])[0]
    assert "secret" not in open_files
    assert "socket:" not in open_files


def test_a_program_has_an_empty_input_and_default_signal_handlers():
    code = "import signal, sys; print(repr(sys.stdin.read()), signal.getsignal(signal.SIGTERM).name)"
    handler = signal.signal(signal.SIGTERM, signal.SIG_IGN)
    try:
        assert call(python(code))[0] == "'' SIG_DFL\n"
    finally:
        signal.signal(signal.SIGTERM, handler)


def test_fifty_megabytes_of_output_need_little_memory_and_time(monkeypatch, database):
    code = "import os; [os.write(1, b'0123456789abcde\\n' * 4096) for _ in range(800)]; os.write(2, 'é'.encode())"
    run = RunReference(task=uuid4(), run=uuid4(), slot=datetime.now(UTC), attempt=1)
    monkeypatch.setattr(output, "_unsaved", {})
    monkeypatch.setattr(output._Process, "pid", os.getpid())
    with output.Output(run):
        captured = output._current.get()
        for name in ("stdout", "stderr"):
            file = SimpleNamespace(write=partial(captured.write, name))
            monkeypatch.setattr(sys, name, file)
        started_at = time.monotonic()
        tracemalloc.start()
        shell.run.run(["true"])
        tracemalloc.reset_peak()
        shell.run.run(python(code))
        peak = tracemalloc.get_traced_memory()[1]
        tracemalloc.stop()
        duration = time.monotonic() - started_at
        monkeypatch.undo()
    assert captured.parts.size == 800 * 65_536 + 2
    assert peak < 2 * 1024 * 1024
    assert duration < 60


def test_daemons_that_a_program_leaves_running_are_ended(marker, monkeypatch):
    monkeypatch.setattr(programs, "LEFTOVER_TIMEOUT", 0.1)
    started_at = time.monotonic()
    assert call(["sh", "-c", "setsid sh -c 'sleep 300 & sleep 300' & echo done"], marker)[0] == "done\n"
    assert marked_processes(marker) == []
    assert time.monotonic() - started_at < 10


def test_at_the_soft_time_limit_a_program_can_clean_up(marker, interrupt_after, tmp_path):
    script = "trap 'echo cleaned >mark; exit 0' TERM; sleep 300 & : >ready; wait"
    interrupt_after(1)
    with pytest.raises(SoftTimeLimitExceeded):
        call(["sh", "-c", script], marker, cwd=str(tmp_path))
    assert (tmp_path / "mark").read_text() == "cleaned\n"
    assert marked_processes(marker) == []


STUBBORN = """
trap '' TERM
(trap '' TERM; setsid sh -c "trap '' TERM; while :; do echo noise; done" & while :; do sleep 1; done) &
while :; do echo noise; echo noise >&2; done
"""


@pytest.mark.slow
def test_a_program_that_ignores_signals_is_killed_with_its_children_before_the_hard_limit(
    marker, interrupt_after, tmp_path
):
    interrupt_after(1)
    with pytest.raises(SoftTimeLimitExceeded):
        call(["sh", "-c", f": >ready{STUBBORN}"], marker, cwd=str(tmp_path))
    assert time.monotonic() - interrupt_after.interrupted_at < 5
    assert marked_processes(marker) == []


@pytest.mark.slow
@pytest.mark.parametrize("victim", ["worker", "reaper"])
def test_no_process_remains_if_the_reaper_or_the_worker_process_is_killed(marker, eventually, victim):
    """The pool process is killed at the hard time limit or if memory runs out, and cannot clean up."""
    code = f"""if 1:
        from workers.targets import shell
        argv = ["sh", "-c", "sleep 300; true"] if {victim!r} == "reaper" else ["sh", "-c", {STUBBORN!r}]
        shell.run.run(argv, env={{"PUNCTUAL_RUN": {marker!r}}})
    """
    streams = {"stdout": subprocess.DEVNULL, "stderr": subprocess.PIPE}
    worker = subprocess.Popen([sys.executable, "-c", code], cwd=ROOT, text=True, **streams)
    try:
        eventually(lambda: len(marked_processes(marker)) >= (2 if victim == "reaper" else 4), 30)
        if victim == "worker":
            worker.kill()
        else:
            psutil.Process(worker.pid).children()[0].kill()
        eventually(lambda: marked_processes(marker) == [], 10)
        errors = worker.communicate(timeout=10)[1]
    finally:
        worker.kill()
        worker.wait()
    if victim == "reaper":
        assert "sh was lost, because the process that watches it was killed" in errors


def test_programs_share_a_reaper_and_each_loses_only_its_own_orphans(marker, tmp_path, monkeypatch):
    monkeypatch.setattr(programs, "LEFTOVER_TIMEOUT", 0.1)

    def start(name, script):
        argv = ["sh", "-c", f"(setsid sleep 300 & echo $! >{name}); {script}"]
        return asyncio.ensure_future(shell.run.run(argv, env={"PUNCTUAL_RUN": marker}, cwd=str(tmp_path)))

    async def both():
        long = start("long", "until [ -e done ]; do sleep 0.05; done; kill -0 $(cat long) && echo $PPID")
        short = await start("short", "until [ -s long ]; do sleep 0.05; done; echo $PPID")
        assert not psutil.pid_exists(int((tmp_path / "short").read_text()))
        (tmp_path / "done").touch()
        assert (await long)["stdout"] == short["stdout"]

    asyncio.run(both())
    assert marked_processes(marker) == []

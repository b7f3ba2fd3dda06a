"""Processes that outlive the program of `shell.run`."""

import asyncio
import gzip
import time
from datetime import UTC, datetime, timedelta
from uuid import uuid4

import psutil
import pytest

from app.messages import Message, RunReference
from workers import programs
from workers.attempt import run_context
from workers.targets import commands, shell

FOREVER = 3600.0
"""A wait for leftovers that no test could sit out."""


@pytest.fixture(autouse=True)
def long_wait(monkeypatch):
    monkeypatch.setattr(programs, "LEFTOVER_TIMEOUT", FOREVER)


def bash(script, folder):
    return shell.run.run(["bash", "-c", script], cwd=str(folder))


def test_a_slow_helper_finishes_its_archive(tmp_path):
    result = bash("seq 3 | tee >(sleep 0.3; gzip > out.gz) >/dev/null", tmp_path)
    assert gzip.decompress((tmp_path / "out.gz").read_bytes()) == b"1\n2\n3\n"
    assert "killed" not in result


@pytest.mark.parametrize(
    "script",
    [
        "exec > >(sleep 0.3; cat); echo last line",
        "setsid sh -c 'sleep 0.2; (sleep 0.2; echo last line) &' &",
    ],
)
def test_the_output_of_helpers_is_captured(tmp_path, script):
    assert bash(script, tmp_path)["stdout"] == "last line\n"


@pytest.mark.parametrize(
    "script",
    [
        "seq 3 | tee >(sleep 1; cat >out) >/dev/null",
        "nohup sh -c 'sleep 1; seq 3 >out' >/dev/null 2>&1 &",
        "set -m; (sleep 1; seq 3 >out) &",
        "(sleep 0.5; (sleep 0.5; seq 3 >out) &) &",
        "setsid sleep 300 & agent=$!; (sleep 1; kill -0 $agent && seq 3 >out) &",
    ],
)
def test_a_successful_program_waits_for_its_session_longer_than_for_a_daemon(tmp_path, monkeypatch, script):
    monkeypatch.setattr(programs, "LEFTOVER_TIMEOUT", 0.1)
    result = bash(script, tmp_path)
    assert ((tmp_path / "out").read_text(), "killed" in result) == ("1\n2\n3\n", "setsid" in script)


def test_a_process_that_reads_from_a_daemon_finishes_after_the_daemon_is_ended(tmp_path, monkeypatch):
    """A persistent ssh and its proxy behave like this."""
    monkeypatch.setattr(programs, "LEFTOVER_TIMEOUT", 0.5)
    result = bash("(seq 3; setsid sleep 3000 &) | (cat; sleep 1; echo end) >out &", tmp_path)
    assert ((tmp_path / "out").read_text(), result["killed"]) == ("1\n2\n3\nend\n", ["sleep"])


def test_a_helper_that_the_script_stops_delays_nothing(tmp_path):
    helpers = "set -e; true & (while true; do sleep 300; done) & sleep 300 &"
    assert "killed" not in bash(f"{helpers} {commands.STOP_HELPERS.strip('`')}; sleep 0.2", tmp_path)


LEAVES_SLEEP = "setsid sleep 300 & until [ $(cat /proc/$!/comm) = sleep ]; do sleep 0.01; done; echo $! >pid"


def test_a_killed_leftover_is_named_in_the_result(tmp_path, monkeypatch):
    monkeypatch.setattr(programs, "LEFTOVER_TIMEOUT", 0.1)
    result = bash(LEAVES_SLEEP, tmp_path)
    assert (result["code"], result["killed"], result["stderr"]) == (0, ["sleep"], "")
    assert not psutil.pid_exists(int((tmp_path / "pid").read_text()))


def test_a_failed_program_keeps_its_own_error_and_does_not_wait_for_its_session(tmp_path, monkeypatch):
    monkeypatch.setattr(programs, "LEFTOVER_TIMEOUT", 0.1)
    with pytest.raises(shell.ProgramFailed, match=r"^no paper \("):
        bash("sleep 3000 & echo $! >pid; printf 'no paper' >&2; exit 3", tmp_path)
    assert not psutil.pid_exists(int((tmp_path / "pid").read_text()))


def test_the_wait_ends_before_the_timeout(tmp_path, database):
    reference = RunReference(task=uuid4(), run=uuid4(), slot=datetime.now(UTC), attempt=1)
    message = Message(reference, "shell.run", "default", 5, [], {}, timedelta(seconds=commands.TIMEOUT_MARGIN))
    with run_context.enter(shell.run, message, "worker") as finish:
        assert run_context.deadline.get() <= time.monotonic() + commands.TIMEOUT_MARGIN
        assert finish(bash(LEAVES_SLEEP, tmp_path))["killed"] == ["sleep"]


def test_other_programs_neither_wait_for_a_leftover_nor_end_it_but_a_cancellation_does(tmp_path):
    async def scenario():
        leaving = asyncio.ensure_future(bash(f"echo $$ >program; {LEAVES_SLEEP}", tmp_path))
        others = [bash("until [ -s pid ] && ! kill -0 $(cat program); do :; done", tmp_path) for _ in range(3)]
        assert not any("killed" in result for result in await asyncio.gather(*others))
        leftover = int((tmp_path / "pid").read_text())
        assert psutil.pid_exists(leftover)
        leaving.cancel()
        with pytest.raises(asyncio.CancelledError):
            await leaving
        assert not psutil.pid_exists(leftover)

    asyncio.run(scenario())


def test_a_leftover_with_reset_limits_is_not_ended_with_another_program(tmp_path):
    async def ended(name):
        await bash(f"until [ -s {name} ] && ! kill -0 $(cat {name}); do sleep 0.01; done", tmp_path)

    async def scenario():
        first = asyncio.ensure_future(bash(f"echo $$ >first; {LEAVES_SLEEP}", tmp_path))
        await ended("first")
        script = "echo $$ >second; ulimit -Sx hard; (until [ -e go ]; do sleep 0.01; done; echo finished) &"
        second = asyncio.ensure_future(bash(script, tmp_path))
        await ended("second")
        first.cancel()
        with pytest.raises(asyncio.CancelledError):
            await first
        (tmp_path / "go").touch()
        assert (await second)["stdout"] == "finished\n"

    asyncio.run(scenario())

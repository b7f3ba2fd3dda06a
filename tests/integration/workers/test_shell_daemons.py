"""`keep_daemons` of `shell.run`: the processes that a successful command leaves keep running."""

import asyncio
import contextlib
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import psutil
import pytest
from support.stores import poll

from workers import programs
from workers.attempt import run_context
from workers.targets import commands, shell

SLEEPER = "sh -c 'echo $$ >pid; exec sleep 300'"
STARTED = "until [ -s pid ]; do sleep 0.01; done"
GATE = "until [ -e gate ]; do sleep 0.02; done"


@pytest.fixture(autouse=True)
def end_daemon(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    monkeypatch.setattr(programs, "LEFTOVER_TIMEOUT", 0.1)
    yield
    (tmp_path / "gate").touch()
    with contextlib.suppress(OSError, psutil.Error):
        psutil.Process(int((tmp_path / "pid").read_text())).kill()


def sh(script: str, folder: Path, *, keep_daemons: bool = True) -> Any:
    return shell.run.run(["sh", "-c", script], cwd=str(folder), keep_daemons=keep_daemons)


def is_alive(folder: Path) -> bool:
    with contextlib.suppress(psutil.NoSuchProcess):
        return bool(psutil.Process(int((folder / "pid").read_text())).status() != psutil.STATUS_ZOMBIE)
    return False


@pytest.mark.parametrize("start", ["setsid", "nohup"])
def test_a_daemon_outlives_its_run_and_the_reaper(tmp_path: Path, start: str) -> None:
    result = sh(f"{start} {SLEEPER} >/dev/null 2>&1 & {STARTED}; echo $PPID", tmp_path)
    poll(lambda: not psutil.pid_exists(int(result["stdout"])))
    assert is_alive(tmp_path)
    assert "killed" not in result


def test_the_run_waits_for_the_output_of_a_daemon(tmp_path: Path) -> None:
    assert sh("setsid sh -c 'sleep 0.6; echo late >&2' >/dev/null &", tmp_path)["stderr"] == "late\n"


def test_the_run_succeeds_at_its_timeout_and_the_daemon_can_still_print(tmp_path: Path) -> None:
    token = run_context.deadline.set(time.monotonic() + commands.TIMEOUT_MARGIN + 0.3)
    try:
        result = sh(f"({GATE}; seq 200000 && seq 200000 >&2 && touch printed) & echo $PPID", tmp_path)
    finally:
        run_context.deadline.reset(token)
    (tmp_path / "gate").touch()
    poll((tmp_path / "printed").exists)
    poll(lambda: not psutil.pid_exists(int(result["stdout"])))


def test_the_end_of_another_program_spares_the_later_orphans_of_a_daemon(tmp_path: Path) -> None:
    async def scenario() -> None:
        other = asyncio.ensure_future(sh(f"{STARTED}; sleep 0.3", tmp_path, keep_daemons=False))
        await sh(f'setsid sh -c "{GATE}; setsid sleep 300 & echo \\$! >pid" >/dev/null 2>&1 &', tmp_path)
        (tmp_path / "gate").touch()
        assert "killed" not in await other

    asyncio.run(scenario())
    assert is_alive(tmp_path)


def test_the_daemon_of_a_failed_command_is_ended(tmp_path: Path) -> None:
    with pytest.raises(shell.ProgramFailed):
        sh(f"setsid {SLEEPER} & {STARTED}; exit 3", tmp_path)
    assert not is_alive(tmp_path)


def test_the_daemon_of_a_cancelled_command_is_ended_although_the_command_exits_with_0(tmp_path: Path) -> None:
    async def scenario() -> None:
        script = f"trap 'exit 0' TERM; setsid {SLEEPER} >/dev/null 2>&1 & {STARTED}; touch up; sleep 300 & wait"
        running = asyncio.ensure_future(sh(script, tmp_path))
        await asyncio.to_thread(poll, (tmp_path / "up").exists)
        running.cancel()
        with pytest.raises(asyncio.CancelledError):
            await running

    asyncio.run(scenario())
    assert not is_alive(tmp_path)


@pytest.mark.parametrize("kwargs", [{"keep_daemons": "no"}, {"keep_daemons": True, "call": {"function": "a:b"}}])
def test_a_value_that_would_be_misread_or_ignored_is_rejected(kwargs: dict[str, Any]) -> None:
    with pytest.raises(ValueError, match="keep_daemons"):
        shell.run.run(["true"], **kwargs)


def test_the_later_orphan_of_a_daemon_survives_without_its_mark(tmp_path: Path) -> None:
    async def scenario() -> None:
        other = asyncio.ensure_future(sh(f"{STARTED}; sleep 0.5", tmp_path, keep_daemons=False))
        await sh(f"({GATE}; prlimit --locks=unlimited setsid {SLEEPER} & {STARTED}) >/dev/null 2>&1 &", tmp_path)
        (tmp_path / "gate").touch()
        await other

    asyncio.run(scenario())
    assert is_alive(tmp_path)


def test_a_daemon_outlives_a_worker_that_dies_while_it_waits_for_the_output(tmp_path: Path) -> None:
    argv = ["sh", "-c", f"{SLEEPER} & {STARTED}"]
    call = f"run({argv}, os.environ, '{tmp_path}', len, len, deadline=1e18, on_wait=die, keep_daemons=True)"
    code = f"import asyncio, os; from workers.programs import run; die = lambda _: os._exit(9); asyncio.run({call})"
    assert subprocess.run([sys.executable, "-c", code], check=False, timeout=30).returncode == 9
    time.sleep(0.5)
    assert is_alive(tmp_path)


def test_cancelling_the_wait_for_the_output_ends_the_daemon(tmp_path: Path) -> None:
    async def scenario() -> None:
        await asyncio.wait_for(sh(f"{SLEEPER} & {STARTED}", tmp_path), 1)

    with pytest.raises(TimeoutError):
        asyncio.run(scenario())
    assert not is_alive(tmp_path)

"""The question before a reload that breaks tasks, on a real terminal and with the server's real socket."""

import contextlib
import fcntl
import os
import pty
import sys
from concurrent.futures import ThreadPoolExecutor

import pytest
from support import terminals

from deploy.server.folder import control
from deploy.server.folder.control import Outcome, Request
from deploy.server.supervisor import data_files
from punctual.cli import prompts


@pytest.mark.parametrize(
    ("ci", "typed", "timeout", "outcome"),
    [
        ("", b"", 0.1, Outcome.RELOADED),
        ("", b"y\n", 60, Outcome.RELOADED),
        ("", b"\n", 60, Outcome.FAILED),
        ("", b"\x04", 60, Outcome.FAILED),
        ("true", b"n\n", 60, Outcome.RELOADED),
    ],
)
def test_a_reload_continues_unless_it_is_declined(*, tmp_path, monkeypatch, ci, typed, timeout, outcome):
    monkeypatch.setenv("CI", ci)
    monkeypatch.setattr(prompts, "TIMEOUT", timeout)
    keyboard, device = pty.openpty()
    server = control.Requests()
    with (
        (tmp_path / data_files.LOCK).open("w") as lock,
        os.fdopen(keyboard, "wb", 0) as keys,
        os.fdopen(device) as stdin,
        terminals.opened(80) as (terminal, text),
        contextlib.redirect_stdout(terminal),
        ThreadPoolExecutor(1) as threads,
        server.listen(tmp_path),
    ):
        fcntl.flock(lock, fcntl.LOCK_EX)
        keys.write(typed)
        monkeypatch.setattr(sys, "stdin", stdin)
        command = threads.submit(control.reload, tmp_path)
        while not command.done():
            if request := server.wait(0.02):
                server.finish("checked", succeeded=request is Request.RELOAD, breaks_tasks=True)
    assert command.result() is outcome
    assert (f"continues after {timeout} s" in text.result()) == (not ci)

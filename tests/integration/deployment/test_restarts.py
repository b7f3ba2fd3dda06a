"""The main thread and a program's own thread race to restart it."""

import os
import threading
import time

import pytest
from support.stores import poll

from deploy.server import supervisor


@pytest.fixture
def process(tmp_path):
    program = supervisor.Program(name="nap", argv=["sleep", "600"], cwd=tmp_path, env={"PATH": os.defpath})
    process = supervisor.SupervisedProcess(program, lambda *_: None)
    process.pids = []
    process.on_start = process.pids.append
    process.is_requested = threading.Event()
    process.request_fork = process.is_requested.set
    process.start()
    yield process
    supervisor.stop([process])


def kill(process):
    supervisor.kill_group(process.pid)
    assert process.is_requested.wait(60)


@pytest.mark.parametrize("is_main_thread_free", [True, False])
def test_only_one_of_them_starts_a_process(process, is_main_thread_free):
    kill(process)
    if is_main_thread_free:
        assert process.restart()
    poll(lambda: len(process.pids) > 1)
    assert process.restart()
    time.sleep(2 * supervisor.FORK_TIMEOUT)
    assert len(process.pids) == 2


def test_a_stop_ends_a_restart_that_is_due(process, monkeypatch):
    monkeypatch.setattr(supervisor, "FORK_TIMEOUT", 600)
    kill(process)
    process.request_stop()
    assert process.restart()
    poll(lambda: not process.is_running)
    assert len(process.pids) == 1

"""The checks of a failed host."""

import os
import threading

import pytest

from punctual.execution import hosts


@pytest.fixture
def hanging(monkeypatch):
    """A failed host whose check hangs, except in a fork, and the checks that have begun."""
    monkeypatch.setattr(hosts, "CHECK_INTERVAL", 0)
    host, parent, end, checks = hosts.Host(), os.getpid(), threading.Event(), []

    def check():
        checks.append(threading.current_thread())
        if os.getpid() == parent:
            end.wait()

    host.fail(TimeoutError(), check)
    host.start_check()
    yield host, checks
    end.set()


def test_a_hanging_check_blocks_no_caller_and_is_not_repeated(hanging, monkeypatch):
    host, checks = hanging
    monkeypatch.setattr(hosts, "CHECK_WAIT", 0.01)
    assert not any(host.is_usable() for _ in range(10))
    assert len(checks) <= 1


@pytest.mark.filterwarnings("ignore:.*multi-threaded:DeprecationWarning")
def test_a_fork_knows_the_failure_and_makes_its_own_check(hanging, monkeypatch):
    host, _ = hanging
    monkeypatch.setattr(hosts, "CHECK_WAIT", 60)
    child = os.fork()
    if not child:
        os._exit(0 if host.has_failed and host.is_usable() else 1)
    assert os.waitpid(child, 0)[1] == 0

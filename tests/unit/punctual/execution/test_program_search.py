"""The search for the programs of an attempt, while a shell starts one in the background and ends."""

import os
import resource
import subprocess
import time
from datetime import UTC, datetime
from uuid import uuid4

import pytest

from app.messages import RunReference
from punctual.execution import program_marks
from workers.programs import tracking

pytestmark = pytest.mark.skipif(not program_marks.ARE_AVAILABLE, reason="needs the marks of Linux")


class Shell:
    """A marked shell that leaves a program behind at the moment that the test chooses."""

    def __init__(self, mark):
        script = "read line; sleep 300 >/dev/null & echo $!"
        self.process = subprocess.Popen(["sh", "-c", script], stdin=subprocess.PIPE, stdout=subprocess.PIPE)
        resource.prlimit(self.process.pid, program_marks.RLIMIT_LOCKS, (mark, program_marks.UNLIMITED))
        self.leftover = None

    def fork_and_end(self):
        if self.leftover is None:
            self.leftover = int(self.process.communicate(b"\n")[0])


def new_programs():
    return tracking.Programs(RunReference(task=uuid4(), run=uuid4(), slot=datetime.now(UTC), attempt=1))


@pytest.fixture
def programs():
    programs = new_programs()
    yield programs
    program_marks.kill([programs.mark], os.getpid())


def test_a_program_is_found_if_its_parent_ends_during_the_search(programs, monkeypatch):
    shell, read_limit = Shell(programs.mark), resource.prlimit

    def read_limit_late(*args):
        shell.fork_and_end()  # the processes have been listed
        return read_limit(*args)

    monkeypatch.setattr(resource, "prlimit", read_limit_late)
    assert [program.pid for program in programs.ask()] == [shell.leftover]


def test_a_program_is_found_if_its_parent_ends_just_after_the_search(programs, monkeypatch):
    shell, search = Shell(programs.mark), program_marks.search

    def search_and_pause():
        found = search()
        shell.fork_and_end()
        return found

    monkeypatch.setattr(program_marks, "search", search_and_pause)
    assert [program.pid for program in programs.ask()] == [shell.leftover]


def test_attempts_whose_programs_have_ended_share_the_second_search(monkeypatch):
    attempts = [new_programs() for _ in range(10)]
    shells = [Shell(programs.mark).process for programs in attempts]
    for shell in shells:
        shell.kill()
        os.waitid(os.P_PID, shell.pid, os.WEXITED | os.WNOWAIT)  # it stays a zombie
    searches, search, since = [], program_marks.search, time.monotonic()
    monkeypatch.setattr(program_marks, "search", lambda: searches.append(1) or search())
    have_ended = [programs.have_ended(since) for programs in attempts]
    for shell in shells:
        shell.communicate()
    assert (all(have_ended), len(searches)) == (True, 2)

"""The phases of `script/test`: no failure may get lost between a process and the closing line."""

import fnmatch
import subprocess
import sys

import psutil
import pytest
from level_tables import GATE, THOROUGH
from suite import ROOT, pauses, phases, plan, summary
from support.stores import poll

pytestmark = pytest.mark.slow

TESTS = """
import pytest

@pytest.fixture
def broken():
    yield
    raise OSError("cannot stop")

def test_passes():
    pass

def test_long():
    pytest.fail("first\\nsecond " + "x" * 1000)

def test_teardown(broken):
    pass

def test_skips():
    pytest.skip("needs a program")
"""

CRASH = """
import os

def test_passes():
    pass

def test_crashes():
    print("started", file=open(__file__ + ".starts", "a"), flush=True)
    os._exit(0)

def test_is_never_reached():
    pass
"""

STATEMENTS = """
import os, psycopg, pytest

def execute(statement):
    with psycopg.connect(os.environ["DATABASE_URL"].replace("+psycopg", "")) as connection:
        connection.execute(statement)

def test_quick():
    execute("SELECT 1")

def test_slow():
    execute("SELECT * FROM pg_sleep(2.1)")

def test_cancelled():
    with pytest.raises(psycopg.errors.QueryCanceled):
        execute("SET statement_timeout = 1000; SELECT pg_sleep(99)")
"""


@pytest.fixture
def run_phase(tmp_path, monkeypatch):
    """Return a function that runs files with these contents as a phase, and returns its reports."""
    monkeypatch.setenv("PYTEST_DISABLE_PLUGIN_AUTOLOAD", "1")
    for name in ("COVERAGE_FILE", "PYTEST_ADDOPTS", "PYTEST_XDIST_WORKER", "TEST_BROKERS", "DATABASE_URL"):
        monkeypatch.delenv(name, raising=False)

    def run(*options, variables=(), **sources):
        for name, source in sources.items():
            (tmp_path / f"{name}.py").write_text(source)
        arguments = ["-p", "xdist", "-p", "suite.reports", f"--rootdir={tmp_path}", *options, tmp_path]
        return phases.run(plan.Phase("trial", plan.all_files(), 1, ""), variables, tmp_path, arguments)

    return run


def test_each_failure_has_one_short_line_and_is_counted(run_phase):
    reports = run_phase(test_import="import missing", test_it=TESTS)
    collected, long, teardown = summary.messages(reports, "failed")
    assert collected.startswith("FAILED test_import.py (collect): ")
    assert collected.endswith("No module named 'missing'")
    assert long == "FAILED test_it.py::test_long (call, line 13): " + "Failed: first second ".ljust(300, "x")
    assert teardown == "FAILED test_it.py::test_teardown (teardown, line 7): OSError: cannot stop"
    assert summary.messages(reports, "skipped") == ["SKIPPED test_it.py::test_skips (call): needs a program"]
    assert summary.count(reports) == "1 passed, 3 failed, 1 skipped"


def test_a_test_that_ends_its_process_fails_and_is_not_repeated(run_phase, tmp_path):
    [line] = summary.messages(run_phase(test_it=CRASH), "failed")
    assert line.startswith("FAILED test_it.py::test_crashes")
    assert "crashed or timed out" in line
    assert (tmp_path / "test_it.py.starts").read_text() == "started\n"


def test_a_phase_fails_if_pytest_cannot_start(run_phase):
    reports = run_phase(conftest="import missing", test_it=TESTS)
    assert summary.messages(reports, "failed") == ["FAILED trial: pytest ended early, with exit code 4"]


def test_slow_and_cancelled_statements_are_listed_with_their_test_and_plan(run_phase):
    with phases.servers(1) as variables:
        reports = run_phase("-p", "server_log", variables=variables, test_it=STATEMENTS)
    slow, cancelled = summary.messages(reports, "statement")
    assert slow.startswith("test_it.py::test_slow: duration: ")
    assert "Function Scan on pg_sleep" in slow
    assert cancelled.startswith("test_it.py::test_cancelled: canceling statement due to statement timeout")
    assert "pg_sleep(99)" in cancelled
    assert summary.count(reports) == "3 passed, 0 failed, 0 skipped"


def test_a_busy_process_is_paused_and_resumed():
    with phases.running([sys.executable, "-c", "while True: pass"]) as busy:
        process = psutil.Process(busy.pid)
        with pauses.at_random() as seconds:
            poll(lambda: seconds and process.status() == psutil.STATUS_STOPPED)
        poll(lambda: process.status() == psutil.STATUS_RUNNING)
    assert max(seconds) <= 0.5


def test_each_pattern_of_the_level_tables_matches_a_test_of_the_gate():
    files = {(ROOT / file).stem: file for file in plan.all_files() if file not in plan.ALONE}
    assert GATE.keys() | THOROUGH.keys() <= files.keys()
    wanted = {f"{files[stem]}::{each}" for stem, patterns in [*GATE.items(), *THOROUGH.items()] for each in patterns}
    named = sorted({pattern.partition("::")[0] for pattern in wanted})
    command = [sys.executable, "-m", "pytest", "--collect-only", "--verbosity=-1", "-m", "quick or ci", *named]
    collected = subprocess.check_output(command, cwd=ROOT, text=True).splitlines()
    assert [pattern for pattern in wanted if not fnmatch.filter(collected, pattern)] == []

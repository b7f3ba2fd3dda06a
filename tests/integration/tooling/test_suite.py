"""The jobs of `script/test`: no failure may get lost between a process and the closing line."""

import os
import sys
from pathlib import Path

import pytest
from suite import jobs, plan, summary
from support.stores import ROOT, need, poll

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
    os._exit(0)

def test_is_never_reached():
    pass
"""


def finish(job):
    try:
        poll(lambda: job.adjust_priority() or not job.is_running(), within=90, every=0.1)
        job.read_reports()
    finally:
        job.interrupt()
        job.close()
    return job


@pytest.fixture
def run_group(tmp_path, monkeypatch):
    """Return a function that runs files with these contents as one group, and returns its job."""
    monkeypatch.setenv("PYTEST_DISABLE_PLUGIN_AUTOLOAD", "1")
    monkeypatch.delenv("COVERAGE_FILE", raising=False)

    def run(*, has_stacks=True, **sources):
        for name, source in sources.items():
            (tmp_path / f"{name}.py").write_text(source)
        files = [str(tmp_path / f"{name}.py") for name in sources]
        job = jobs.Tests(plan.Group("group 1", has_stacks=has_stacks, files=files), tmp_path)
        plugins = ["-p", "suite.reports", "-p", "suite.urgency"]
        job.start_tests([*plugins, f"--rootdir={tmp_path}", "--continue-on-collection-errors"], broker="")
        return finish(job)

    return run


@pytest.mark.slow
def test_each_failure_has_one_short_line_and_is_counted(run_group):
    job = run_group(test_import="import missing", test_it=TESTS)
    collected, long, teardown = job.failures()
    assert collected.startswith("FAILED test_import.py (collect): ")
    assert collected.endswith("No module named 'missing'")
    assert long == "FAILED test_it.py::test_long (call, line 13): " + "Failed: first second ".ljust(300, "x")
    assert teardown == "FAILED test_it.py::test_teardown (teardown, line 7): OSError: cannot stop"
    [skip] = [report.message for report in job.reports if report.outcome == "skipped"]
    assert skip == "SKIPPED test_it.py::test_skips (call): needs a program"
    assert summary.count(job.reports, job.failures()) == "1 passed, 3 failed, 1 skipped"


@pytest.mark.slow
def test_a_group_that_ends_early_fails_and_names_its_last_test(run_group):
    [line] = run_group(test_it=CRASH).failures()
    assert line == "FAILED group 1: pytest ended early, with exit code 0. Its last test: test_it.py::test_crashes"


def test_a_check_that_fails_is_named_and_its_output_is_shown(tmp_path, capsys):
    job = jobs.Job("script/lint", tmp_path)
    job.start([sys.executable, "-c", "raise SystemExit('line too long')"])
    assert finish(job).failures() == ["FAILED script/lint: exit code 1"]
    summary.print_logs([job])
    assert "line too long" in capsys.readouterr().out


def test_only_urgent_jobs_keep_the_priority(tmp_path):
    own = os.nice(0)
    printed = {}
    for is_urgent in (True, False):
        job = jobs.Job("priority", tmp_path)
        job.start([sys.executable, "-c", "import os; print(os.nice(0), os.getcwd())"], is_urgent=is_urgent)
        printed[is_urgent] = finish(job).log.read_text().split()
    assert printed[True] == [str(own), str(ROOT)]
    assert printed[False] == [str(min(19, own + jobs.LOW_PRIORITY)), str(ROOT)]


LONG_TRANSACTION = """
import pathlib, time, sqlalchemy

def wait_for_priority(is_wanted):
    while not is_wanted(int(pathlib.Path("/proc/self/autogroup").read_text().split()[-1])):
        time.sleep(0.1)

def test_transaction():
    wait_for_priority(lambda nice: nice > 0)
    with sqlalchemy.create_engine("sqlite://").connect():
        wait_for_priority(lambda nice: nice <= 0)
    wait_for_priority(lambda nice: nice > 0)
"""


@pytest.mark.slow
def test_a_group_at_the_low_priority_is_preferred_during_a_long_transaction(run_group):
    need("a kernel that shares the processors among sessions", there=Path("/proc/self/autogroup").exists())
    job = run_group(has_stacks=False, test_long=LONG_TRANSACTION)
    assert summary.count(job.reports, job.failures()) == "1 passed, 0 failed, 0 skipped"

"""The list of failed tests that `.ci/run` prints at its end."""

import os
import subprocess
import sys

import pytest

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
"""


@pytest.mark.parametrize("processes", ["0", "1"])
def test_each_failure_adds_one_short_line_to_those_of_earlier_levels(tmp_path, processes):
    (tmp_path / "test_it.py").write_text(TESTS)
    (tmp_path / "test_import.py").write_text("import missing")
    file = tmp_path / "failed"
    file.write_text("earlier\n")
    options = ["-p", "xdist.plugin", "-p", "failures", "-n", processes, "--continue-on-collection-errors"]
    env = os.environ | {"PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1", "PYTEST_ADDOPTS": "", "TEST_FAILURES_FILE": str(file)}
    subprocess.run([sys.executable, "-m", "pytest", *options], cwd=tmp_path, env=env, capture_output=True, check=False)
    earlier, collected, long, teardown = file.read_text().splitlines()
    assert earlier == "earlier"
    assert collected.startswith("FAILED test_import.py (collect): ")
    assert collected.endswith("No module named 'missing'")
    assert long == "FAILED test_it.py::test_long (call, line 13): " + "Failed: first second ".ljust(300, "x")
    assert teardown == "FAILED test_it.py::test_teardown (teardown, line 7): OSError: cannot stop"

"""A test that hangs ends its run with the stacks, whatever it does to signals or to the interpreter's lock."""

import os
import subprocess
import sys

import psutil
import pytest
from support.stores import poll

from deploy.server.supervisor import leftovers

DISARM = """
import pytest, re, signal, subprocess, time

def test_before():
    pass

@pytest.mark.timeout(3)
def test_stuck():
    signal.signal(signal.SIGALRM, signal.SIG_IGN)
    signal.setitimer(signal.ITIMER_REAL, 0)
    {}
"""


def run_pytest(folder, code):
    (folder / "test_it.py").write_text(DISARM.format(code))
    command = [sys.executable, "-m", "pytest", "-p", "pytest_timeout", "-p", "timeouts"]
    env = os.environ | {"PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1", "PYTEST_ADDOPTS": ""}
    return subprocess.run(command, cwd=folder, env=env, capture_output=True, text=True, check=False, timeout=60)


@pytest.mark.slow
@pytest.mark.parametrize("code", ["time.sleep(600)", "re.match('(a+)+b', 'a' * 99)"], ids=["waits", "spins"])
def test_a_test_that_disarms_the_alarm_is_ended_and_its_stack_is_printed(tmp_path, code):
    result = run_pytest(tmp_path, code)
    assert result.returncode != 0
    assert "Timeout: 'test_it.py::test_stuck' did not end within 3.0 s" in result.stderr
    assert 'test_it.py", line 11 in test_stuck' in result.stderr


@pytest.mark.slow
def test_a_test_that_blocks_all_signals_is_killed(tmp_path):
    result = run_pytest(tmp_path, "signal.pthread_sigmask(signal.SIG_BLOCK, signal.valid_signals()); time.sleep(600)")
    assert result.returncode == -9
    assert "test_stuck" in result.stderr


@pytest.mark.slow
def test_the_programs_of_a_test_end_with_it(tmp_path):
    start = "print(subprocess.Popen(['sleep', '600'], start_new_session=True).pid, file=open('pid', 'w'), flush=True)"
    run_pytest(tmp_path, f"{start}; time.sleep(600)")
    pid = int((tmp_path / "pid").read_text())
    poll(lambda: not any(each.pid == pid and leftovers.is_alive(each) for each in psutil.process_iter()))

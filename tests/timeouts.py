"""Ends a test process that hangs, and prints the stacks of its threads.

The alarm of pytest-timeout is a signal, which tests and the workers' time limits replace. Its thread needs the
interpreter's lock. So another process keeps the time here, and pytest-timeout only provides the marker and the option.
"""

import os
import subprocess
import sys
from pathlib import Path

import pytest

BETWEEN_TESTS = 600
"""Seconds for all that is no test, such as the report of a failure, the teardown after it, and the exit."""


class Timekeeper:
    """Sends each deadline to the process that enforces it."""

    def __init__(self):
        read_end, self.pipe = os.pipe()
        program = Path(__file__).parent / "support/timekeeper.py"
        # It detaches itself, because tests count and kill the children of this process.
        subprocess.run([sys.executable, "-I", program, str(os.getpid())], stdin=read_end, check=True)
        os.close(read_end)

    def allow(self, seconds, name):
        os.write(self.pipe, f"{seconds} {name[:300]!a}\n".encode())

    @pytest.hookimpl(tryfirst=True)
    def pytest_timeout_set_timer(self, item, settings):
        self.allow(settings.timeout, item.nodeid)
        return True

    @pytest.hookimpl(tryfirst=True)
    def pytest_timeout_cancel_timer(self, item):
        self.allow(BETWEEN_TESTS, f"the end of {item.nodeid}")
        return True

    def pytest_enter_pdb(self):
        self.allow(24 * 3600, "the debugger")


def pytest_configure(config):
    config.pluginmanager.register(Timekeeper())

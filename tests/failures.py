"""Appends one line per failed test to the file that TEST_FAILURES_FILE names. `.ci/run` prints that file at its end."""

import os
from pathlib import Path

import pytest

MAX_MESSAGE_LENGTH = 300


class FailureList:
    """Writes each failure at once, because a timeout may end the process before its summary."""

    def __init__(self, path: Path) -> None:
        self.path = path

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        if report.failed:
            with self.path.open("a", errors="backslashreplace") as file:
                print(describe(report), file=file)

    pytest_collectreport = pytest_runtest_logreport


def describe(report: pytest.TestReport) -> str:
    """Return the test, its phase, the line of the test's file that failed, and the message."""
    crash = getattr(report.longrepr, "reprcrash", None)
    if crash is None:  # a crashed process or a failed import; the cause stands last
        message = " ".join(report.longreprtext.split())[-MAX_MESSAGE_LENGTH:]
    else:
        message = " ".join(crash.message.split())[:MAX_MESSAGE_LENGTH]
    place = report.when
    for entry in getattr(getattr(report.longrepr, "reprtraceback", None), "reprentries", ()):
        location = getattr(entry, "reprfileloc", None)
        if location and location.path.endswith(report.fspath):
            place = f"{report.when}, line {location.lineno}"
            break
    return f"FAILED {report.nodeid} ({place}): {message}"


def pytest_configure(config: pytest.Config) -> None:
    # Removed, so that neither the processes of pytest-xdist nor a pytest that a test starts write to the file.
    if path := os.environ.pop("TEST_FAILURES_FILE", None):
        config.pluginmanager.register(FailureList(Path(path)))

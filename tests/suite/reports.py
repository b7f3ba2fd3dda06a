"""A plugin that writes a line of JSON for each step of a test to TEST_REPORT_FILE, and the reader of that file."""

import json
import os
from dataclasses import asdict, dataclass
from pathlib import Path

import levels
import pytest

VARIABLE = "TEST_REPORT_FILE"
MAX_MESSAGE_LENGTH = 300


@dataclass(frozen=True, kw_only=True)
class Report:
    test: str
    outcome: str
    """`passed`, `failed`, `skipped` or `deselected`; `started`, or `prepared` for a setup or teardown that worked.

    The last report of a process is `finished`.
    """
    level: str = ""
    purpose: str = ""
    seconds: float = 0
    message: str = ""

    @property
    def file(self):
        return self.test.partition("::")[0]


class Writer:
    """Writes each report at once, because a timeout may end the process before its summary."""

    def __init__(self, path):
        self.path = path
        self.placements = {}

    def write(self, test, outcome, **details):
        level, purpose = self.placements.get(test, ("", ""))
        report = Report(test=test, outcome=outcome, level=level, purpose=purpose, **details)
        with self.path.open("a", encoding="ascii") as file:
            print(json.dumps(asdict(report)), file=file)

    @pytest.hookimpl(trylast=True)  # after the markers are set
    def pytest_itemcollected(self, item):
        self.placements[item.nodeid] = levels.placement(item)

    def pytest_deselected(self, items):
        for item in items:
            self.write(item.nodeid, "deselected")

    def pytest_collectreport(self, report):
        if not report.passed:
            self.write(report.nodeid, report.outcome, message=describe(report))

    def pytest_runtest_logstart(self, nodeid):
        self.write(nodeid, "started")

    def pytest_runtest_logreport(self, report):
        if not report.passed:
            self.write(report.nodeid, report.outcome, seconds=report.duration, message=describe(report))
        elif report.when == "call":
            self.write(report.nodeid, "passed", seconds=report.duration)
        else:
            self.write(report.nodeid, "prepared", seconds=report.duration)

    def pytest_sessionfinish(self):
        self.write("", "finished")


def describe(report):
    """Return the test, its phase, the line of the test's file that failed, and the message."""
    crash = getattr(report.longrepr, "reprcrash", None)
    if isinstance(report.longrepr, tuple):  # a skip: file, line and reason
        message = report.longrepr[-1].removeprefix("Skipped: ")
    elif crash is None:  # a failed import; the cause stands last
        message = " ".join(report.longreprtext.split())[-MAX_MESSAGE_LENGTH:]
    else:
        message = " ".join(crash.message.split())[:MAX_MESSAGE_LENGTH]
    place = report.when
    for entry in getattr(getattr(report.longrepr, "reprtraceback", None), "reprentries", ()):
        location = getattr(entry, "reprfileloc", None)
        if location and location.path.endswith(report.fspath):
            place = f"{report.when}, line {location.lineno}"
            break
    line = f"{report.outcome.upper()} {report.nodeid} ({place}): {message}"
    return line.encode(errors="backslashreplace").decode()


def pytest_configure(config):
    # removed, so that a pytest that a test starts does not write to the file
    if path := os.environ.pop(VARIABLE, None):
        config.pluginmanager.register(Writer(Path(path)))


class Reader:
    """Follows the file while it grows."""

    def __init__(self, path):
        self.path = path
        self.path.touch()
        self._position = 0

    def read(self):
        """Return the reports that were completed since the last call."""
        with self.path.open("rb") as file:
            file.seek(self._position)
            *lines, incomplete = file.read().split(b"\n")
            self._position = file.tell() - len(incomplete)
        return [Report(**json.loads(line)) for line in lines]

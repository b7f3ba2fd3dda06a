"""A plugin that writes a line of JSON for each step of a test to TEST_REPORT_FILE, and the reader of that file."""

import json
import os
from dataclasses import asdict, dataclass
from pathlib import Path

VARIABLE = "TEST_REPORT_FILE"
MAX_MESSAGE_LENGTH = 300


@dataclass(frozen=True, kw_only=True)
class Report:
    test: str
    outcome: str
    """`passed`, `failed` or `skipped`; `prepared` for a setup or teardown that worked; `statement` for a slow one.

    The last report is `finished`.
    """
    seconds: float = 0
    message: str = ""
    process: str = ""
    """The pytest-xdist worker, which shows the tests that ran before this one."""

    @property
    def file(self):
        return self.test.partition("::")[0]


def failure(name, cause):
    return Report(test=name, outcome="failed", message=f"FAILED {name}: {cause}")


class Writer:
    def __init__(self, path):
        self.path = path

    def write(self, test, outcome, **details):
        with self.path.open("a", encoding="ascii") as file:
            print(json.dumps(asdict(Report(test=test, outcome=outcome, **details))), file=file)

    def pytest_collectreport(self, report):
        if not report.passed:
            self.write(report.nodeid, report.outcome, message=describe(report))

    def pytest_runtest_logreport(self, report):
        test = report.nodeid
        details = {"seconds": report.duration, "process": getattr(report, "worker_id", "")}
        if report.passed:
            self.write(test, "passed" if report.when == "call" else "prepared", **details)
        else:
            self.write(test, report.outcome, message=describe(report), **details)
        for name, text in report.user_properties:
            if name == "statement":  # see `server_log`
                self.write(test, name, message=f"{test}: {text}")

    def pytest_handlecrashitem(self, report):
        report.longrepr = "its process crashed or timed out, so the rest of this phase may not have run"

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
        config.pluginmanager.register(Writer(Path(path)), "report file")


def read(path):
    return [Report(**json.loads(line)) for line in path.read_bytes().splitlines()]

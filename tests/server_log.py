"""Reports each statement that takes over 2 s or is cancelled, from the log of the tests' embedded PostgreSQL.

The log also has the statements of child processes. A cancelled statement has no plan, because PostgreSQL explains only
the statements that end.
"""

import os
import re

import pytest
from support import own_server

PROPERTY = "statement"

SETTINGS = {
    "log_line_prefix": "%m [%p] ",
    "lc_messages": "C",
    "log_min_duration_statement": "2s",
    "log_parameter_max_length": "0",
    "auto_explain.log_min_duration": "2s",
    "session_preload_libraries": "auto_explain",
}

ENTRY = re.compile(r"^\S+ \S+ \S+ \[(\d+)\] ([A-Z]+):  (.*(?:\n\t.*)*)", re.MULTILINE)

MAX_LINE_LENGTH = 240
"""A plan repeats the parameters, which may be arrays of thousands of values."""

_found = []


def find_statements(log):
    """Return a text for each slow or cancelled statement in a part of the log."""
    found = []
    cancellations = {}
    explained = set()
    for pid, kind, text in ENTRY.findall(log):
        if kind == "ERROR" and text.startswith("canceling statement"):
            cancellations[pid] = text
        elif kind == "STATEMENT" and pid in cancellations:
            found.append(f"{cancellations.pop(pid)}: {text}")
        elif re.match(r"duration: \S+ ms  plan:", text):
            found.append(text)
            explained.add(pid)
        elif text.startswith("duration: "):
            if pid not in explained:
                found.append(text)
            explained.discard(pid)
    return ["\n".join(line[:MAX_LINE_LENGTH] for line in text.splitlines()) for text in found]


class Follower:
    """Adds the statements of each test to its last report, which pytest-xdist sends to the main process."""

    def __init__(self, file):
        self.file = file
        self.file.seek(0, os.SEEK_END)

    @pytest.hookimpl(tryfirst=True)
    def pytest_runtest_makereport(self, item, call):
        if call.when == "teardown":
            for text in find_statements(self.file.read()):
                item.user_properties.append((PROPERTY, text))


def pytest_configure(config):
    if data := own_server.data_folder():
        own_server.configure(SETTINGS)
        file = (data / "postgresql.log").open(encoding="utf-8", errors="replace")
        config.add_cleanup(file.close)
        config.pluginmanager.register(Follower(file))


def pytest_runtest_logreport(report):
    _found.extend(f"{report.nodeid}: {text}" for name, text in report.user_properties if name == PROPERTY)


def pytest_terminal_summary(terminalreporter, config):
    if _found and not config.pluginmanager.has_plugin("report file"):  # otherwise `script/test` prints them
        terminalreporter.section("slow or cancelled statements")
        terminalreporter.line("\n".join(_found))

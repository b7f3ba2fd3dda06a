"""A plugin that measures which lines each test file executes, and which files it reads. `suite.usage` stores that."""

import json
import os
import sys
from collections import defaultdict
from pathlib import Path

import coverage
import pytest

from suite import ROOT

FOLDER = "TEST_TRACE_FOLDER"
CURRENT_FILE = "TEST_TRACE_FILE"


def environment(folder):
    """Return the variables with which each Python process writes its executed lines into a folder."""
    configuration = Path(__file__).with_suffix(".ini")
    return {"COVERAGE_PROCESS_START": str(configuration), FOLDER: str(folder), "TEST_TRACE_ROOT": str(ROOT)}


class Tracer:
    def __init__(self, folder):
        self.folder = folder
        self.test_file = ""
        self.paths = defaultdict(set)
        sys.addaudithook(self.note_paths)

    def note_paths(self, event, arguments):
        """Note a file that is opened, or passed to a program such as promtool."""
        if event == "open":
            self.paths[self.test_file].add(str(arguments[0]))
        elif event == "subprocess.Popen":
            self.paths[self.test_file].update(map(str, arguments[1]))

    def pytest_collectstart(self, collector):
        # Lines do not count yet, because only the first test file would execute the imports.
        self.test_file = collector.nodeid.partition("::")[0]

    @pytest.hookimpl(tryfirst=True)
    def pytest_runtest_setup(self, item):
        self.test_file = item.nodeid.partition("::")[0]
        if os.environ.get(CURRENT_FILE) != self.test_file:
            os.environ[CURRENT_FILE] = self.test_file  # for child processes
            coverage.Coverage.current().switch_context(self.test_file)
            self.save_paths()  # a timeout may end this process

    def pytest_sessionfinish(self):
        self.save_paths()

    def save_paths(self):
        content = {test_file: sorted(paths) for test_file, paths in self.paths.copy().items()}
        (self.folder / f"paths.{os.getpid()}").write_text(json.dumps(content), encoding="ascii")


def pytest_configure(config):
    is_nested = CURRENT_FILE in os.environ  # a test has started this pytest
    if FOLDER in os.environ and not is_nested:
        config.pluginmanager.register(Tracer(Path(os.environ[FOLDER])))


def executed_lines(folder):
    """Return the executed lines by test file and by source file."""
    lines = defaultdict(lambda: defaultdict(set))
    for path in folder.glob("lines.*"):
        data = coverage.CoverageData(path)
        try:
            data.read()
            for test_file in data.measured_contexts():
                data.set_query_context(test_file)
                for source in data.measured_files():
                    lines[test_file][os.path.relpath(source, ROOT)].update(data.lines(source))
        except coverage.CoverageException:  # a test has killed the process while it wrote
            continue
        finally:
            data.close()
    return lines


def used_paths(folder):
    """Return the paths that each test file has opened or passed to a program, relative to the checkout."""
    used = defaultdict(set)
    for path in folder.glob("paths.*"):
        for test_file, paths in json.loads(path.read_bytes()).items():
            used[test_file].update(os.path.relpath(ROOT / each, ROOT) for each in paths)
    return used

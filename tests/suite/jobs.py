"""The processes of a run: one for each group of tests, and one for each check, such as `script/lint`."""

import os
import signal
import subprocess
import sys
import time
from contextlib import ExitStack, suppress
from pathlib import Path

import pytest

from deploy import embedded_stores
from deploy.local import supervisor
from deploy.local.supervisor import leftovers
from suite import ROOT, reports, urgency

LOW_PRIORITY = 4
"""The nice value of all jobs without stacks."""

URGENT_PRIORITY = -2
"""The nice value during a long transaction, see `urgency`."""

LOW_PRIORITY_TIMEOUT = 900
"""Seconds after which a test at the low priority counts as hung. Beside busy stacks, it may take five times as long."""

STOP_TIMEOUT = 30
"""Seconds that an interrupted job has to stop its servers."""


class Job:
    """A command whose output goes to a log."""

    def __init__(self, name, folder):
        self.name = name
        self.log = folder / f"{name.replace('/', '-').replace(' ', '-')}.log"
        self.seconds = 0
        self.reports = []
        self._process = None
        self._priority = None
        self._began = 0

    def start(self, command, env=None, *, is_urgent=False):
        priority = 0 if is_urgent else LOW_PRIORITY
        self._began = time.monotonic()
        with self.log.open("wb") as log:
            self._process = subprocess.Popen(
                ["nice", "-n", str(priority), *command],
                cwd=ROOT,
                env=env,
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                start_new_session=True,
            )
        self._set_priority(priority)

    def _set_priority(self, priority):
        # Linux may share the processors among sessions first. A process's nice value then counts only inside its own.
        for value in (priority, max(priority, 0)):  # a value below 0 needs privileges
            with suppress(OSError):
                Path(f"/proc/{self._process.pid}/autogroup").write_text(str(value), encoding="ascii")
                self._priority = priority
                return

    def adjust_priority(self):
        """Only tests change their priority."""

    def is_running(self):
        if self._process.returncode is None:
            self.seconds = time.monotonic() - self._began
        return self._process.poll() is None

    def read_reports(self):
        """Return the new reports of its tests."""
        return []

    def failures(self):
        """Return a line for each failure of a job that has ended."""
        if self._process.returncode:
            return [f"FAILED {self.name}: exit code {self._process.returncode}"]
        return []

    def interrupt(self):
        if self._process and self.is_running():
            with suppress(ProcessLookupError):
                os.killpg(self._process.pid, signal.SIGINT)

    def close(self):
        if self._process:
            with suppress(subprocess.TimeoutExpired):
                self._process.wait(STOP_TIMEOUT)
            if self.is_running():
                supervisor.kill_group(self._process.pid)
                self._process.wait()


class Tests(Job):
    """pytest for a group of files, with its own PostgreSQL, Redis and virtual host, because tests empty them."""

    def __init__(self, group, folder):
        super().__init__(group.name, folder)
        self.group = group
        self._reader = reports.Reader(self.log.with_suffix(".jsonl"))
        self._urgency_file = self.log.with_suffix(".urgency")
        self._cleanup = ExitStack()

    def start_tests(self, options, broker):
        data = self._cleanup.enter_context(embedded_stores.temporary_folder())
        self._cleanup.callback(leftovers.stop_leftovers, data)  # the stacks of tests that were interrupted
        env = os.environ | dict.fromkeys(embedded_stores.SERVERS, "")
        env |= {"BROKER_URL": broker, reports.VARIABLE: str(self._reader.path)}
        if "COVERAGE_FILE" in env:
            env["COVERAGE_FILE"] += f".{self.log.stem}"
            options = [*options, "--cov", "--cov-report="]
        if not self.group.has_stacks:
            env[urgency.VARIABLE] = str(self._urgency_file)
            options = [*options, "-o", f"timeout={LOW_PRIORITY_TIMEOUT}"]
        file_list = self.log.with_suffix(".txt")
        file_list.write_text("\n".join(self.group.files), encoding="utf-8")
        with_servers = [sys.executable, "-m", "deploy.embedded_stores", "--scratch", "--data", data, "--"]
        command = [*with_servers, sys.executable, "-m", "pytest", *options, f"@{file_list}"]
        self.start(command, env, is_urgent=self.group.has_stacks)

    def adjust_priority(self):
        if self.group.has_stacks or not self.is_running():
            return
        priority = URGENT_PRIORITY if urgency.is_urgent(self._urgency_file) else LOW_PRIORITY
        if priority != self._priority:
            self._set_priority(priority)

    def read_reports(self):
        new = self._reader.read()
        self.reports += new
        return new

    def failures(self):
        lines = [report.message for report in self.reports if report.outcome == "failed"]
        code = self._process.returncode
        has_finished = any(report.outcome == "finished" for report in self.reports)  # a test may call `os._exit(0)`
        expected_codes = {pytest.ExitCode.OK, pytest.ExitCode.NO_TESTS_COLLECTED}
        if lines:
            expected_codes.add(pytest.ExitCode.TESTS_FAILED)
        if not has_finished or code not in expected_codes:
            started = [report.test for report in self.reports if report.outcome == "started"]
            last = started[-1] if started else "none"
            lines.append(f"FAILED {self.name}: pytest ended early, with exit code {code}. Its last test: {last}")
        return lines

    def close(self):
        super().close()
        self._cleanup.close()

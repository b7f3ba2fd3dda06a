"""Runs pytest for a phase. Each of its processes has its own servers and virtual host, because tests empty them."""

import json
import os
import signal
import subprocess
import sys
from contextlib import ExitStack, contextmanager, suppress
from unittest import mock

import pytest

from deploy.server import supervisor
from deploy.server.stores import embedded_stores
from deploy.server.supervisor import leftovers
from suite import ROOT, plan, reports

STOP_TIMEOUT = 30
"""Seconds that an interrupted command has to stop its programs."""


@contextmanager
def servers(count):
    """Start the servers of `count` processes, and yield the environment variables of each."""
    brokers = os.environ.get("TEST_BROKERS", "").split() or [""] * count
    if len(brokers) < count:
        sys.exit(f"script/test: TEST_BROKERS has {len(brokers)} virtual hosts. Name {count}, one for each process.")
    variables = []
    with ExitStack() as stack:
        for broker in brokers[:count]:
            data = stack.enter_context(embedded_stores.temporary_folder())
            stack.callback(leftovers.stop_leftovers, data)  # the stacks of tests that were interrupted
            given = dict.fromkeys(embedded_stores.SERVERS, "") | {"BROKER_URL": broker}
            with mock.patch.dict(os.environ, given):
                urls = stack.enter_context(embedded_stores.stores(data, scratch=True))
            variables.append(given | urls | {supervisor.DATA_VARIABLE: str(data)})
        yield variables


@contextmanager
def running(command, **options):
    """Yield a process. If it still runs at the end of the block, interrupt it and its children."""
    with subprocess.Popen(command, cwd=ROOT, stdin=subprocess.DEVNULL, start_new_session=True, **options) as process:
        try:
            yield process
        finally:
            if process.poll() is None:
                with suppress(ProcessLookupError, subprocess.TimeoutExpired):
                    os.killpg(process.pid, signal.SIGINT)
                    process.wait(STOP_TIMEOUT)
                supervisor.kill_group(process.pid)


def run(phase, variables, folder, arguments):
    """Run a phase and return its reports. If pytest fails without a failed test, add a failure for the phase."""
    report_file = folder / f"{phase.name}.jsonl"
    report_file.write_bytes(b"")
    env = os.environ | {"TEST_SERVERS": json.dumps(variables), reports.VARIABLE: str(report_file)}
    options = ["-q", "-rN", "-m", phase.markers, "-n", str(phase.processes), "--no-loadscope-reorder"]
    options.append("--dist=loadgroup" if phase.name == "stacks" else "--dist=loadfile")
    options.append("--max-worker-restart=0")  # a new process would repeat the test that has crashed
    if "COVERAGE_FILE" in env:
        env["COVERAGE_FILE"] += f".{phase.name}"
        options += ["--cov", "--cov-report="]
    # pytest would scan the folders again for each file that it gets by name
    ignored = folder / f"{phase.name}-ignored.txt"
    ignored.write_text("".join(f"--ignore={file}\n" for file in plan.all_files() if file not in phase.files), "utf-8")
    with running([sys.executable, "-m", "pytest", *options, f"@{ignored}", *arguments], env=env) as process:
        code = process.wait()
    found = reports.read(report_file)
    expected_codes = {pytest.ExitCode.OK, pytest.ExitCode.NO_TESTS_COLLECTED}
    if any(report.outcome == "failed" for report in found):
        expected_codes.add(pytest.ExitCode.TESTS_FAILED)
    if code not in expected_codes:
        found.append(reports.failure(phase.name, f"pytest ended early, with exit code {code}"))
    return found

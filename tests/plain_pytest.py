"""Starts PostgreSQL and Redis for a pytest that `script/test` has not started, such as that of an IDE.

pyproject.toml loads this plugin before conftest.py, because Punctual's modules read the URLs when they are imported.
"""

import json
import os
import subprocess
import sys
from pathlib import Path

import given_servers
import pytest

ROOT = Path(__file__).resolve().parent.parent

USE_GIVEN = "TEST_GIVEN_SERVERS"
"""Set by `script/test`, which has replaced the URLs in the environment."""

REPORT_AND_WAIT = "import json, os, sys; print(json.dumps(dict(os.environ)), flush=True); sys.stdin.read()"
"""Keeps the servers running until its input is closed, which also happens if pytest is killed."""


@pytest.hookimpl(tryfirst=True)
def pytest_load_initial_conftests(early_config):
    programs = str(Path(sys.executable).parent)  # tests start `celery` and `punctual` by name
    if programs not in os.get_exec_path():
        os.environ["PATH"] = os.pathsep.join([programs, *os.get_exec_path()])
    if os.environ.get(USE_GIVEN):
        return
    if "PYTEST_XDIST_WORKER" in os.environ:  # workers cannot share a server, because tests empty it
        given_servers.forget_foreign()
    else:
        given_servers.use_named()
    if needs_servers(early_config):
        start_servers(early_config)


def needs_servers(config):
    options = config.known_args_namespace
    if options.collectonly or options.help or options.version:
        return False
    if getattr(options, "numprocesses", None) and not options.usepdb and "PYTEST_XDIST_WORKER" not in os.environ:
        return False  # each worker starts its own, because tests empty them
    folder = config.invocation_params.dir
    paths = [folder / argument.partition("::")[0] for argument in options.file_or_dir] or [folder]
    return not all(path.resolve().is_relative_to(ROOT / "tests/unit") for path in paths)


def start_servers(config):
    """Start the servers in another process, so that tests find neither their threads nor their signal handlers."""
    command = [sys.executable, "-m", "deploy.embedded_stores", "--scratch", "--", sys.executable, "-c", REPORT_AND_WAIT]
    # in its own session, because fixtures need the servers after a Ctrl-C
    process = subprocess.Popen(
        command, cwd=ROOT, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True, start_new_session=True
    )

    def stop():
        process.terminate()  # a fork of pytest may still have the input open
        process.communicate()

    config.add_cleanup(stop)
    for line in process.stdout:
        if line.startswith("{"):
            os.environ.update(json.loads(line))
            return
    raise pytest.UsageError("PostgreSQL and Redis did not start. Run script/test once, which installs them.")

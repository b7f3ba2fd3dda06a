"""Plain pytest, as an IDE starts it, executes integration tests on servers that it starts and stops."""

import os
import subprocess
import sys
from contextlib import suppress

import psutil
import pytest
from support.stores import ROOT, poll

from deploy.server.stores import embedded_stores
from deploy.server.supervisor import leftovers

RULES = ROOT / "tests/integration/rules"
TEST = ("test_rules_of_from_end.py", "-k", "next_run_comes")
COMMAND = (sys.executable, "-m", "pytest", "-q", "-p", "no:cacheprovider")
CLOSED_PORT = {
    **dict.fromkeys(["REDIS_URL", "BROKER_URL"], "redis://127.0.0.1:1"),
    **dict.fromkeys(["DATABASE_URL", "PUNCTUAL_DATABASE_URL", "PUNCTUAL_SHARD_URLS"], "postgresql://127.0.0.1:1/real"),
    "REDIS_URL_FILE": "/missing",
}


@pytest.fixture
def env(tmp_path):
    """The environment of a developer, whose own app has set its URLs."""
    kept = {name: value for name, value in os.environ.items() if name in {"PATH", "HOME", "LANG"}}
    return kept | CLOSED_PORT | {"MARK": str(tmp_path)}


def started_by(env):
    """Return the processes with this environment, and their children, each with its name."""
    # PostgreSQL's backends end at any time, so each fact is read once, and a process that is gone is left out.
    names = {each: each.info["name"] for each in psutil.process_iter(["name"])}
    started = set()
    for process in names:
        with suppress(psutil.Error):
            if env["MARK"] in process.environ().values():
                started.add(process)
                started.update(process.children(recursive=True))
    return {process: names.get(process) for process in started}


@pytest.mark.thorough
@pytest.mark.parametrize(
    "options",
    [
        pytest.param((), id="alone"),
        pytest.param(("-n", "2"), id="xdist", marks=pytest.mark.slow),
        pytest.param(("-n", "auto", "--pdb"), id="debugger", marks=pytest.mark.slow),
    ],
)
def test_an_integration_test_passes_without_the_servers_of_the_developer(env, options):
    command = [*COMMAND, *TEST, *options]
    done = subprocess.run(command, cwd=RULES, env=env, input="", capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
    assert "passed" in done.stdout
    assert "skipped" not in done.stdout
    assert started_by(env) == {}


@pytest.mark.slow
def test_the_servers_stop_if_an_ide_kills_pytest(env):
    with subprocess.Popen([*COMMAND, TEST[0], "-v", "-v"], cwd=RULES, env=env, stdout=subprocess.PIPE) as process:
        next(line for line in process.stdout if b"PASSED" in line)
        started = started_by(env)
        assert "postgres" in started.values()
        process.kill()
    poll(lambda: not any(leftovers.is_alive(each) for each in started))


@pytest.mark.slow
@pytest.mark.parametrize(
    "arguments", [["tests/unit/app/telemetry/test_tracing_sampling.py"], ["--collect-only", str(RULES / TEST[0])]]
)
def test_unit_tests_and_a_collection_start_no_server(env, tmp_path, arguments):
    env["TMPDIR"] = str(tmp_path)
    with subprocess.Popen([*COMMAND, *arguments], cwd=ROOT, env=env, stdout=subprocess.PIPE) as process:
        process.stdout.read(1)  # the servers would start before the first output
        assert list(tmp_path.glob(f"{embedded_stores.TEMPORARY_PREFIX}*")) == []
        process.stdout.read()
    assert process.returncode == 0

"""The example app, in an environment that contains only the client package and no other part of this repository."""

import os
import re
import subprocess

import pytest
from support import installations
from support.stores import BROKER, ROOT, poll

EXAMPLE = ROOT / "examples/shop"
TARGETS = "shop.*@shop"


@pytest.fixture(scope="module")
def stack(make_stack):
    stack = make_stack(BROKER)
    for name in ("web", "beat", "worker"):
        stack.start(name, PUNCTUAL_EXTERNAL_TARGETS=TARGETS)
    stack.wait_ready()
    yield stack
    stack.stop_all()


@pytest.fixture(scope="module")
def shop(stack, tmp_path_factory):
    """Return a function that calls a program in an environment with the package and the example's requirements."""
    folder = tmp_path_factory.mktemp("shop")
    installations.create(folder)
    installations.pip_install(folder, ROOT, "-r", EXAMPLE / "requirements.txt")
    env = {
        "PATH": f"{folder / 'bin'}{os.pathsep}{os.environ['PATH']}",
        "PUNCTUAL_URL": f"http://127.0.0.1:{stack.port}",
        "PUNCTUAL_KEY": stack.env["PUNCTUAL_ADMIN_KEY"],
        "PUNCTUAL_BROKER_URL": stack.env["BROKER_URL"],
    }

    def call(*words):
        result = subprocess.run(words, env=env, cwd=EXAMPLE, capture_output=True, text=True, timeout=60, check=False)
        assert result.returncode == 0, result.stderr
        return result.stdout

    log = folder / "worker.log"
    with (
        log.open("w") as file,
        subprocess.Popen(["celery", "-A", "shop", "worker"], env=env, cwd=EXAMPLE, stderr=file) as worker,
    ):
        yield call
        worker.terminate()


def test_the_example_runs_on_schedule_and_shows_its_output_and_errors(stack, shop):
    shop("punctual", "apply", "shop", "--owner", "shop")
    counted = r"^(\S+) +shop.count_orders +.*succeeded"
    run = poll(lambda: re.search(counted, shop("punctual", "runs", "list"), re.MULTILINE), within=60, every=0.5)[1]
    assert "counting orders until" in shop("punctual", "runs", "output", run, "--follow")
    output = shop("punctual", "runs", "show", run)
    assert "'orders': 3" in output or '"orders": 3' in output or "result.orders" in output

    shop("punctual", "tasks", "run", "shop.send_invoices")
    failed = r"^(\S+) +shop.send_invoices +.*failed"  # with jitter, it may be retrying for less than a second
    run = poll(lambda: re.search(failed, shop("punctual", "runs", "list"), re.MULTILINE), within=60, every=0.5)[1]
    output = shop("punctual", "runs", "show", run)
    assert 'raise ConnectionError("the mail server is not configured")' in output
    assert "celery/app/trace.py" not in output
    assert stack.api.get("/runs", params={"state": "failed"}).json()["items"][0]["attempt"] == 3

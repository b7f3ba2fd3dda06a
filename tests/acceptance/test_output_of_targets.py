"""Output and progress of runs on a real stack, from each kind of target."""

import os
import signal
import sys
import time
from contextlib import contextmanager
from datetime import UTC, datetime, timedelta
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from itertools import pairwise
from statistics import median
from threading import Event, Thread, Timer

import pytest
from support.stack import KEY, parse
from support.stores import ON_ONE_BROKER, ROOT, poll

pytestmark = ON_ONE_BROKER

SLOT = f"{datetime.now(UTC) - timedelta(days=30):%Y-%m-%d}"
"""A day in the past, but within the retention."""

SOURCE = """
import asyncio
import time
from pathlib import Path

import punctual
from celery import shared_task


def begin():
    print("slot", punctual.current_run().scheduled_for.strftime("%Y-%m-%d"))
    punctual.progress(0.4, "page 12 of 30")


@shared_task(name="report")
def report(gate):
    begin()
    while not Path(gate).exists():
        time.sleep(0.05)
    print("done")


@shared_task(name="async-report")
async def async_report(gate):
    begin()
    while not Path(gate).exists():
        await asyncio.sleep(0.05)
    print("done")


@shared_task(name="count")
def count():
    for number in range(10_000):
        print(number, time.time())
        time.sleep(0.05)


@shared_task(name="async-count")
async def async_count():
    for number in range(10_000):
        print(number, time.time())
        await asyncio.sleep(0.05)
"""

PROGRAM = """
import os, pathlib, sys, time
print("slot", os.environ["PUNCTUAL_SCHEDULED_FOR"][:10])
print("::progress 0.4 page 12 of 30", flush=True)
while not pathlib.Path(sys.argv[1]).exists(): time.sleep(0.05)
print("done")
"""


@pytest.fixture(scope="module", autouse=True)
def worker_env(stack, tmp_path_factory):
    """Start a worker with the targets of SOURCE, and return its settings."""
    folder = tmp_path_factory.mktemp("modules")
    (folder / "reports.py").write_text(SOURCE)
    env = {
        "PUNCTUAL_SHELL": "on",
        "PUNCTUAL_TASK_MODULES": "reports",
        "PYTHONPATH": os.pathsep.join([str(folder), str(ROOT)]),
    }
    stack.start_worker(**env)
    poll(lambda: any(target["name"] == "report" for target in stack.api.get("/targets").json()["items"]), within=60)
    time.sleep(2.5)  # until the beat knows that its worker has event loops
    return env


@contextmanager
def endpoint(gate):
    """Serve a URL that does the same as the other targets."""

    class Handler(BaseHTTPRequestHandler):
        def do_POST(self):
            self.send_response(200)
            self.end_headers()
            slot = self.headers["Punctual-Scheduled-For"][:10]
            self.wfile.write(f"slot {slot}\n::progress 0.4 page 12 of 30\n".encode())
            gate.wait(60)
            self.wfile.write(b"done\n")

        def log_message(self, *_):
            pass

    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        Thread(target=server.serve_forever, daemon=True).start()
        yield f"http://127.0.0.1:{server.server_port}/report"
        server.shutdown()


@pytest.mark.parametrize("kind", ["def", "async def", "program", "endpoint"])
def test_slot_progress_and_output_are_shown_while_a_run_executes_and_afterwards(stack, kind, tmp_path, command_line):
    gate, opened = tmp_path / "gate", Event()
    with endpoint(opened) as url:
        target, kwargs = {
            "def": ("report", {"gate": str(gate)}),
            "async def": ("async-report", {"gate": str(gate)}),
            "program": ("shell.run", {"argv": [sys.executable, "-c", PROGRAM, str(gate)]}),
            "endpoint": ("http.request", {"method": "POST", "url": url}),
        }[kind]
        task = stack.create(target=target, kwargs=kwargs, schedule={"type": "once", "at": f"{SLOT}T12:00:00Z"})
        [run] = poll(lambda: stack.runs(task))
        path = f"/runs/{run['id']}"
        details = poll(lambda: (body := stack.api.get(path).json())["progress"] and body)
        assert (details["state"], details["progress"]["fraction"]) == ("running", 0.4)
        assert details["progress"]["text"] == "page 12 of 30"
        for go_on in (gate.touch, opened.set):
            Timer(1, go_on).start()  # while the next request waits for more output
        text = stack.api.get(f"{path}/output", params={"follow": 1}).text
    [ended] = stack.ended(task)
    assert ended["state"] == "succeeded"
    if kind == "endpoint":
        assert ended["result"]["body"].startswith(f"slot {SLOT}\n")
        assert text.startswith(f"POST {url}: 200, ")
    else:
        assert text == f"slot {SLOT}\ndone\n"
    assert stack.api.get(path).json()["output"] == text
    assert command_line("runs", "output", run["id"], "--follow") == text
    with stack.browser() as browser:
        assert text.splitlines()[0] in browser.get(f"/runs/{run['id']}?tab=output").text


@pytest.fixture
def command_line(stack):
    """Call the command line and return its output."""
    import subprocess  # noqa: PLC0415

    env = os.environ | {"PUNCTUAL_URL": f"http://127.0.0.1:{stack.port}", "PUNCTUAL_KEY": KEY}

    def call(*words):
        command = [sys.executable, "-m", "punctual.cli", *words]
        return subprocess.run(command, env=env, cwd=ROOT, check=True, capture_output=True, text=True, timeout=60).stdout

    return call


@pytest.mark.parametrize("target", ["count", "async-count"])
def test_a_killed_worker_loses_at_most_the_last_second_of_output(stack, worker_env, target):
    task = stack.create(target=target, schedule={"type": "now"}, retry={"max_attempts": 2, "backoff": 0})
    [run] = poll(lambda: stack.runs(task))
    path = f"/runs/{run['id']}"
    versions = set()

    def has_seen_enough():
        versions.add(stack.api.get(f"{path}/output").text)
        return len(versions - {""}) > 5

    poll(has_seen_enough, within=30)
    stack.nodes["worker", 1].kill(signal.SIGKILL)
    stack.start("worker", **worker_env)
    poll(lambda: stack.api.get(f"{path}/output", params={"attempt": 2}).text.startswith("0 "), within=60)
    lines = stack.api.get(f"{path}/output", params={"attempt": 1}).text.splitlines()
    assert [int(line.split()[0]) for line in lines] == list(range(len(lines)))
    # A kill loses only the lines since the last write. The median ignores a stall of the machine.
    written_at = sorted(float(text.split()[-1]) for text in versions - {""})
    assert float(lines[-1].split()[1]) >= written_at[-1]
    assert median(later - earlier for earlier, later in pairwise(written_at)) < 1.2
    [past, current] = stack.api.get(path).json()["attempts"]
    assert parse(past["finished_at"]) <= parse(current["started_at"])
    stack.api.post(f"{path}/cancel", headers={"If-Match": "*"})
    stack.ended(task)

"""The main job on the real processes of `punctual server`, while the machine sleeps or its clock is wrong.

The tests need a C compiler, for a library that shifts the time of day of one server.
"""

import os
import signal
import subprocess
import sys
import tempfile
import threading
import time
from collections import Counter
from contextlib import ExitStack, closing, suppress
from datetime import UTC, datetime, timedelta
from pathlib import Path

import flask
import psutil
import pytest
from support.openid_provider import serving
from support.ports import free_port
from support.shifted_clock import ShiftedClock
from support.stores import ROOT, poll

from app.runs.attempts import backstop
from deploy.server.folder import settings_file
from deploy.server.stores import embedded_stores
from deploy.server.supervisor import leftovers
from punctual import Client

pytestmark = [pytest.mark.slow, pytest.mark.timeout(900)]

KEY = "an-administrators-key-for-this-test"
WITHIN = 60
LONG_JOBS = ("command", "request")


class Receiver:
    """Records each call. It answers those of the long jobs only after `may_answer`."""

    def __init__(self):
        self.calls = []
        self.may_answer = threading.Event()
        self.app = flask.Flask(__name__)
        self.app.add_url_rule("/<name>", view_func=self._answer, methods=["GET", "POST"])

    def _answer(self, name):
        self.calls.append((name, flask.request.headers.get("Idempotency-Key")))
        if name in LONG_JOBS:
            self.may_answer.wait()
        return "ok"

    def count(self, name):
        return [called for called, _ in self.calls].count(name)


class Server:
    def __init__(self, data, clock, output):
        self.data, self.clock, self.output = data, clock, output
        self.process = None
        port = free_port()
        self.api = Client(f"http://127.0.0.1:{port}", KEY)
        settings = {"PORT": str(port), "FLOWER_PORT": str(free_port()), "PUNCTUAL_ADMIN_KEY": KEY}
        settings_file.update(data, settings | {"PUNCTUAL_SHELL": "on", "PUNCTUAL_HTTP_ALLOW_PRIVATE": "on"})

    def start(self):
        env = {name: os.environ[name] for name in ("HOME", "PUNCTUAL_PROGRAMS") if name in os.environ}
        argv = [sys.executable, "-m", "deploy.local_server", "--service", "--data", self.data]
        with self.output.open("w") as file:
            self.process = subprocess.Popen(argv, cwd=ROOT, env=env | self.clock.environment, stdout=file, stderr=file)
        poll(lambda: "is ready" in self.output.read_text() or self.process.poll() is not None, within=WITHIN)
        assert self.process.poll() is None, self.output.read_text()

    def freeze(self):
        """Stop all processes, and return them. One may fork until it is stopped."""
        root, stopped = psutil.Process(self.process.pid), set()
        while running := {root, *root.children(recursive=True)} - stopped:
            send(running, signal.SIGSTOP)
            stopped |= running
        return stopped

    def kill(self):
        processes = self.freeze()
        send(processes, signal.SIGKILL)
        self.process.wait()
        poll(lambda: not any(map(leftovers.is_alive, processes)), within=WITHIN)

    def close(self):
        self.api.close()
        if self.process and self.process.poll() is None:
            self.kill()
        leftovers.stop_leftovers(self.data)
        print(self.output.read_text())  # shown after a failure

    def create(self, name, target, schedule, **kwargs):
        self.api.post("/tasks", {"name": name, "target": target, "kwargs": kwargs, "schedule": schedule})

    def last_run(self, name):
        task = self.api.get(f"/tasks/by-name/{name}")
        return self.api.get(f"/tasks/{task['id']}/runs")["items"][0]


def send(processes, number):
    for process in processes:
        with suppress(psutil.NoSuchProcess):
            process.send_signal(number)


@pytest.fixture
def server(tmp_path):
    with ExitStack() as stack:
        clock = ShiftedClock(Path(stack.enter_context(tempfile.TemporaryDirectory())))
        data = stack.enter_context(embedded_stores.temporary_folder())
        server = stack.enter_context(closing(Server(data, clock, tmp_path / "output")))
        server.start()
        yield server


@pytest.fixture
def receiver():
    receiver = Receiver()
    with serving(receiver.app) as port:
        receiver.url = f"http://127.0.0.1:{port}"
        yield receiver
        receiver.may_answer.set()


def sleep_for_an_hour(server):
    processes = server.freeze()
    server.clock.jump(3600)
    send(processes, signal.SIGCONT)


def set_the_clock_back(server):
    server.clock.jump(-3600)


def lose_power_and_start_with_the_clock_behind(server):
    server.kill()
    server.clock.jump(-3600)
    server.start()


@pytest.mark.parametrize(
    ("event", "attempts"),
    [(sleep_for_an_hour, 1), (set_the_clock_back, 1), (lose_power_and_start_with_the_clock_behind, 2)],
)
def test_jobs_finish_and_schedules_continue(server, receiver, event, attempts):
    now = {"type": "now"}
    script = f"import urllib.request; urllib.request.urlopen('{receiver.url}/command')"
    server.create("command", "shell.run", now, argv=[sys.executable, "-c", script])
    server.create("request", "http.request", now, url=f"{receiver.url}/request", timeout=280)
    # without an earlier anchor, the schedule would begin only when the clock has caught up
    interval = {"type": "interval", "every": 2, "anchor": "2020-01-01T00:00:00Z"}
    server.create("periodic", "http.request", interval, url=f"{receiver.url}/periodic")
    poll(lambda: all(map(receiver.count, (*LONG_JOBS, "periodic"))), within=WITHIN)
    # An older attempt has a longer lease, which survives a stall of this machine.
    poll(lambda: receiver.count("periodic") > 5, within=WITHIN)

    event(server)

    # The backstop waits for its grace period after a jump. Then it would end the long jobs.
    end = time.monotonic() + backstop.GRACE.total_seconds() + 10
    calls_before = receiver.count("periodic")
    poll(lambda: time.monotonic() > end and receiver.count("periodic") > calls_before + 5, within=WITHIN)
    poll(lambda: min(map(receiver.count, LONG_JOBS)) >= attempts, within=WITHIN)
    receiver.may_answer.set()
    server.create("afterwards", "http.request", now, url=f"{receiver.url}/afterwards")
    poll(lambda: receiver.count("afterwards"), within=WITHIN)

    for name in LONG_JOBS:
        poll(lambda name=name: server.last_run(name)["finished_at"], within=WITHIN)
        run = server.last_run(name)
        assert (run["state"], run["attempt"], receiver.count(name)) == ("succeeded", attempts, attempts), run
    by_run = Counter(key for name, key in receiver.calls if name == "periodic")
    assert max(by_run.values()) <= attempts
    assert len(by_run) < 500, "the slots of the skipped hour were caught up one by one"
    shift = datetime.fromisoformat(server.last_run("afterwards")["fired_at"]) - datetime.now(UTC)
    assert abs(shift - timedelta(seconds=server.clock.seconds)) < timedelta(minutes=15), "PostgreSQL's clock is real"

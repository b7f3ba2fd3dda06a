"""All processes of a server are killed at random moments, also during its first start and during an upgrade."""

import itertools
import os
import random
import subprocess
import sys
import threading
import time
from contextlib import ExitStack, suppress

import httpx
import pytest
from releases.local_server import environment
from support import receivers
from support.joined_machines import KEY, WITHIN
from support.machine_events import lose_power, reused_process_id
from support.stores import ROOT, need, poll

from deploy.server.stores import embedded_stores
from deploy.server.supervisor import leftovers
from drill import previous_release

pytestmark = [pytest.mark.campaign, pytest.mark.timeout(1800)]

SEED = int(os.environ.get("KILL_SEED") or random.randrange(10**6))
"""Repeats the moments of a failed test, as far as the speed of the machine allows."""

KILLS = {"first start": 7, "upgrade": 7, "work": 6}


class Server:
    """The starts on one data folder, and the tasks that they have confirmed."""

    def __init__(self, data, log, receiver):
        self.data, self.log, self.receiver = data, log, receiver
        self.env = environment() | {"PUNCTUAL_ADMIN_KEY": KEY, "PUNCTUAL_HTTP_ALLOW_PRIVATE": "on"}
        self.env |= {"PUNCTUAL_RATE_LIMIT_PER_KEY": "0", "PUNCTUAL_RATE_LIMIT_PER_ADDRESS": "0"}
        headers = {"Authorization": f"Bearer {KEY}"}
        self.api = httpx.Client(base_url=f"http://127.0.0.1:{self.env['PORT']}/api/v1", headers=headers, timeout=60)
        self.process = None
        self.numbers = itertools.count()
        self.confirmed = {}

    def begin(self, root=ROOT):
        argv = [sys.executable, "-m", "deploy.local_server", "--service", "--data", self.data]
        with self.log.open("w") as file:
            self.process = subprocess.Popen(argv, cwd=root, env=self.env, stdout=file, stderr=file)

    def wait_for(self, text):
        """Return the seconds until the server has printed a text."""
        began = time.monotonic()
        poll(lambda: text in self.log.read_text() or self.process.poll() is not None, within=WITHIN)
        assert self.process.poll() is None, self.log.read_text()
        return time.monotonic() - began

    def start(self, root=ROOT):
        self.begin(root)
        return self.wait_for("is ready")

    def kill(self):
        assert self.process.poll() is None, self.log.read_text()
        lose_power(self.process, self.data)

    def create_task(self, delay=0):
        path = f"/{self.data.name}/{next(self.numbers)}"
        schedule = {"type": "once", "in": delay} if delay else {"type": "now"}
        fields = {"target": "http.request", "kwargs": {"url": self.receiver.url + path}, "schedule": schedule}
        # The default gives up after a few lost attempts, and each kill may cost one.
        task = self.api.post("/tasks", json=fields | {"retry": {"max_lost": KILLS["work"]}}).raise_for_status().json()
        self.confirmed[task["id"]] = path

    def create_tasks_until_killed(self):
        with suppress(httpx.TransportError):
            while True:
                self.create_task()
                time.sleep(0.05)

    def check_tasks(self):
        """Require that each confirmed task is stored, and reaches its receiver."""
        self.create_task()
        for task in self.confirmed:
            self.api.get(f"/tasks/{task}").raise_for_status()

        def have_arrived():
            arrived = [path for path, _, _ in self.receiver.seen]
            return all(any(each.endswith(path) for each in arrived) for path in self.confirmed.values())

        poll(have_arrived, within=WITHIN)

    def close(self):
        self.api.close()
        if self.process and self.process.poll() is None:
            self.kill()
        leftovers.stop_leftovers(self.data)


@pytest.fixture
def new_server(tmp_path):
    print(f"KILL_SEED={SEED}")
    with ExitStack() as stack:
        receiver = stack.enter_context(receivers.echo())

        def make():
            server = Server(stack.enter_context(embedded_stores.temporary_folder()), tmp_path / "output", receiver)
            stack.callback(server.close)
            return server

        yield make


def moments(seconds, count):
    """Return a random moment in each of `count` equal parts, so that no phase is left out by chance."""
    chance = random.Random(SEED)
    return [seconds * (part + chance.random()) / count for part in range(count)]


def kill_and_check(server, after):
    time.sleep(after)
    server.kill()
    print(f"killed after {after:.2f} s:", server.log.read_text().splitlines()[-1:])
    server.start()
    server.check_tasks()
    server.close()


def test_a_server_starts_after_a_kill_during_its_first_start(new_server):
    measured = new_server()
    seconds = measured.start()
    measured.close()
    for moment in moments(seconds, KILLS["first start"]):
        server = new_server()
        server.begin()
        kill_and_check(server, moment)


def test_a_server_keeps_its_tasks_after_a_kill_during_an_upgrade(new_server, tmp_path):
    need("git, and the history of this repository", there=previous_release.is_there())
    old = new_server()
    old.start(previous_release.extract(tmp_path / "release"))
    for _ in range(5):
        old.create_task()
    old.check_tasks()
    old.create_task(delay=15)  # it is still to be run after the upgrade
    old.process.terminate()
    assert old.process.wait(WITHIN) == 0
    seen = list(old.receiver.seen)

    def begin_upgrade():
        server = new_server()
        subprocess.run(["cp", "-a", f"{old.data}/.", server.data], check=True)
        server.confirmed = dict(old.confirmed)
        server.receiver.seen[:] = seen  # without the calls of the other copies
        server.begin()
        server.wait_for("backing up the database")
        return server

    measured = begin_upgrade()
    seconds = measured.wait_for("starting web")
    measured.close()
    for moment in moments(seconds, KILLS["upgrade"]):
        kill_and_check(begin_upgrade(), moment)


def test_a_server_keeps_its_tasks_after_kills_during_its_work(new_server):
    server = new_server()
    server.start()
    for moment in moments(5, KILLS["work"]):
        server.create_task()
        client = threading.Thread(target=server.create_tasks_until_killed)
        client.start()
        time.sleep(moment)
        server.kill()
        client.join()
        with reused_process_id(server.data / "postgresql"):
            server.start()
    server.check_tasks()

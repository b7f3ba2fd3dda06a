"""A server and its joined machines as real processes, each with its own folder."""

import os
import secrets
import signal
import subprocess
import sys
from contextlib import contextmanager

import psutil

from deploy.server.folder import settings_file
from deploy.server.joining import join_file
from deploy.server.stores import embedded_stores
from deploy.server.supervisor import leftovers
from punctual import Client
from support.ports import free_port
from support.stores import ROOT, poll

KEY = "an-administrators-key-for-this-test"
WITHIN = 120


def loopback_address():
    """Return a random loopback address, so that parallel servers can use the same ports."""
    return f"127.{secrets.randbelow(200) + 20}.{secrets.randbelow(250)}.{secrets.randbelow(250) + 1}"


class Folder:
    """The working folder and the data folder of one `punctual server`."""

    def __init__(self, data, folder):
        self.data, self.folder = data, folder
        self.env = {name: os.environ[name] for name in ("PATH", "HOME", "PUNCTUAL_PROGRAMS") if name in os.environ}
        self.env["PYTHONPATH"] = str(ROOT)
        self.process = None

    def argv(self, *words):
        return [sys.executable, "-P", "-m", "punctual.cli", *words, "--data", str(self.data)]

    def call(self, *words, code=0, stdin=""):
        options = {"cwd": self.folder, "env": self.env, "input": stdin, "timeout": WITHIN}
        result = subprocess.run(self.argv(*words), capture_output=True, text=True, check=False, **options)
        assert result.returncode == code, result.stdout + result.stderr
        return result

    def set(self, **settings):
        settings_file.update(self.data, settings)

    def start(self, until="is ready"):
        with (self.folder / "output").open("w") as file:
            argv = self.argv("server", "--service")
            self.process = subprocess.Popen(
                argv, cwd=self.folder, env=self.env, stdin=subprocess.DEVNULL, stdout=file, stderr=file
            )
        self.wait_for(until)

    def wait_for(self, text):
        poll(lambda: text in self.output() or self.process.poll() is not None, within=WITHIN)
        assert self.process.poll() is None, self.output()

    def output(self):
        return (self.folder / "output").read_text()

    def stop(self):
        self.process.send_signal(signal.SIGTERM)
        assert self.process.wait(WITHIN) == 0, self.output()

    def processes(self):
        return psutil.Process(self.process.pid).children(recursive=True)

    def close(self):
        if self.process:
            self.process.kill()
            self.process.wait()
        leftovers.stop_leftovers(self.data)


class Server(Folder):
    def __init__(self, data, folder):
        super().__init__(data, folder)
        port = free_port()
        self.address = loopback_address()
        self.api = Client(f"http://127.0.0.1:{port}", KEY)
        self.set(PORT=str(port), PUNCTUAL_ADMIN_KEY=KEY, PUNCTUAL_SHELL="on")
        self.set(PUNCTUAL_RATE_LIMIT_PER_KEY="0", PUNCTUAL_RATE_LIMIT_PER_ADDRESS="0")

    def add(self, name):
        return self.call("machines", "add", name, "--address", self.address).stdout

    def close(self):
        self.api.close()
        super().close()


class Machine(Folder):
    def join(self, text, code=0):
        return self.call("join", "-", stdin=text, code=code)

    @property
    def file(self):
        return join_file.load(self.data)

    @property
    def urls(self):
        return self.file.urls(join_file.path(self.data))


@contextmanager
def opened(kind, folder):
    folder.mkdir(exist_ok=True)
    with embedded_stores.temporary_folder() as data:
        # The path of a machine's folder is part of its URLs.
        place = kind(data if kind is Server else data / "ä 100% & more", folder)
        try:
            yield place
        finally:
            place.close()


def command(api, queue, script, **fields):
    """Create a task that runs a script now."""
    call = {"target": "shell.run", "kwargs": {"argv": ["sh", "-c", script]} | fields.pop("kwargs", {})}
    return api.post("/tasks", call | {"queue": queue, "schedule": {"type": "now"}} | fields)


def ended(api, task):
    def find():
        return [run for run in api.get(f"/tasks/{task['id']}/runs")["items"] if run["finished_at"]]

    return api.get(f"/runs/{poll(find, within=WITHIN)[0]['id']}")

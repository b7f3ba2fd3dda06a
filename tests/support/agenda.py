"""Runs the programs of `strangers/agenda.py`, an app that changes its schedule while it runs."""

import contextlib
import json
import os
import subprocess
import sys
from pathlib import Path
from uuid import uuid4

TESTS = Path(__file__).parents[1]

PACKAGES = ["django-celery-beat==2.9.0", "django-timezone-field==7.2.2", "python-crontab==3.4.0", "cron-descriptor<2"]

FOLLOWING = ("-S", "punctual.celery:Scheduler")


def install(folder, env, *others):
    """Install django-celery-beat into a folder. Django and Celery are those of the tests."""
    command = [sys.executable, "-m", "pip", "-q", "install", "--no-deps", "--no-compile", "--target", folder]
    subprocess.run([*command, *PACKAGES, *others], env=env, check=True, timeout=240)


class Agenda:
    """One installation of the app. `env` has PUNCTUAL_URL, PUNCTUAL_KEY, AGENDA_BROKER and AGENDA_REDIS."""

    def __init__(self, name, store, folder, packages, env):
        self.name, self.folder = name, folder
        paths = os.pathsep.join(map(str, [packages, TESTS.parent, TESTS / "strangers"]))
        own = {"AGENDA_NAME": name, "AGENDA_STORE": store, "AGENDA_FOLDER": str(folder), "PYTHONPATH": paths}
        self.env = {"PATH": os.environ["PATH"]} | env | own
        self.programs = []
        self.editor = None
        (folder / "calls").touch()

    def start(self, *arguments):
        with (self.folder / f"{self.name}.log").open("a") as log:
            command = [sys.executable, "-m", "celery", "-A", "agenda", *arguments, "--loglevel=INFO"]
            self.programs.append(subprocess.Popen(command, env=self.env, cwd=self.folder, stdout=log, stderr=log))
        return self.programs[-1]

    def start_worker(self):
        name = f"{uuid4().hex[:8]}@agenda"  # RabbitMQ refuses a second worker with the same name
        return self.start("worker", "-n", name, "-P", "threads", "-c", "4", "--without-mingle", "--without-gossip")

    def follow(self):
        return self.start("beat", *FOLLOWING)

    def edit(self, action, *arguments, **options):
        if self.editor is None:
            pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True}
            self.editor = subprocess.Popen([sys.executable, "-m", "agenda"], env=self.env, cwd=self.folder, **pipes)
        print(json.dumps([action, *arguments, options]), file=self.editor.stdin, flush=True)
        return json.loads(self.editor.stdout.readline())

    @contextlib.contextmanager
    def transaction(self):
        """Make edits visible together. Meanwhile, no other process has a lock in the app's database."""
        self.edit("begin")
        yield
        self.edit("commit")

    def calls(self, case, since=0):
        *lines, _unfinished = (self.folder / "calls").read_text().split("\n")
        calls = map(json.loads, lines)
        return [call for call in calls if (call["name"], call["case"]) == (self.name, case) and call["at"] >= since]

    def log(self):
        return (self.folder / f"{self.name}.log").read_text()

    def close(self):
        for program in self.programs:
            program.kill()
            program.wait()
        if self.editor:
            self.editor.communicate()

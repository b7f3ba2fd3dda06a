"""Runs the programs of `strangers/habits.py` in stock Celery, in a connected app and in Punctual's own worker."""

import os
import signal
from typing import NamedTuple

from kombu import Queue
from support.nodes import WorkerContainer
from support.shop import STRANGERS, ended
from support.stack_runs import with_modules
from support.stores import ROOT, poll

from punctual.execution.log_copy import LEFT_OUT

WAYS = ("run", "run", "call", "call", "run")
"""A run comes first, because it patches a connected worker. Stock Celery gets ordinary calls instead."""


class Program(NamedTuple):
    file: str
    line: str
    """A text that each call adds to the file in stock Celery. It proves that the case has happened."""
    output: str
    """The output and then the remarks of each run, as a pattern of `fnmatch`."""
    sides: tuple[str, ...] = ("connected", "own")
    sentry: tuple[str, ...] = ("off", "on")


PROGRAMS = {
    "audit_only": Program("audit_only-log", "charged", f"charged\n{LEFT_OUT}"),
    "audit_and_parent": Program("audit_and_parent-all", "bad row", "started\ncharged\nbad row\n"),
    "audit_queue": Program("audit_queue-all", "bad row", "started\ncharged\nbad row\n"),
    "bridges": Program("bridges-log", "0.7.0 payment failed", "payment failed\n"),
    "callsite": Program("callsite-log", "func_name='callsite'", "event='paid' func_name='callsite'\n"),
    "stack": Program("stack-log", "in stack", "*paid*in stack*"),
    "root_file": Program("root_file-log", "payment failed", "payment failed\n", sentry=("on",)),
    # the root logger of Punctual's own worker always has a handler
    "basic_config": Program("basic_config-log", "payment failed", "payment failed\n", ("connected",), ("off",)),
    "directory": Program("directory-exports/directory-rows", "row", ""),
    "stream": Program("stream-log", "row", ""),
}


class Workers:
    """One worker for each side, with one pool process and its own folder."""

    def __init__(self, stack, folder, sentry):
        self.stack, self.folder, self.sentry = stack, folder, sentry
        self.apps = []

    def start(self):
        for side in ("stock", "connected"):
            command = ["python", "-m", "celery", "-A", "habits", "worker", "-c", "1", "-n", f"{side}@habits"]
            command += ["--without-mingle", "--without-gossip"]
            env = {name: self.stack.env[name] for name in ("PATH", "BROKER_URL")}
            env |= self._prepare(side) | {"PYTHONPATH": f"{ROOT}{os.pathsep}{STRANGERS}"}
            self.apps.append(WorkerContainer(self.stack.engine.python(f"habits-{side}", command, env, STRANGERS)))
        self.stack.start_worker(options="--concurrency=1", **with_modules("habits"), **self._prepare("own"))
        self.stack.wait_ready()
        for target in ("habits.own.call", "habits.connected.call"):
            poll(lambda target=target: target in self.stack.api.get("/targets").text, within=60, every=0.3)

    def _prepare(self, side):
        (self.folder / side).mkdir()
        return {"HABITS_FOLDER": str(self.folder / side), "HABITS_SENTRY": self.sentry}

    def stop(self):
        for app in self.apps:
            app.kill(signal.SIGKILL)
            app.wait(within=60)
            app.teardown()

    def execute(self, side, program):
        """Execute a program in each of the WAYS. Return the output of its runs."""
        outputs = []
        target = f"habits.{side}.call"
        queue = Queue("default" if side == "own" else f"habits-{side}", no_declare=True)
        for count, way in enumerate(WAYS, start=1):
            if way == "run" and side != "stock":
                run = ended(self.stack, target, program)
                assert run["state"] == "succeeded", run["error"]
                path = f"/runs/{run['id']}/output"
                outputs.append(self.stack.api.get(path).text + self.stack.api.get(f"{path}?remarks=1").text)
            else:
                self.stack.app.send_task(target, [program], queue=queue, ignore_result=True)
            poll(lambda count=count: self.files(side, program).get(f"{program}-calls") == "called\n" * count, within=60)
        return outputs

    def files(self, side, program):
        folder = self.folder / side
        paths = [path for path in folder.rglob(f"{program}[-.]*") if path.is_file()]
        return {str(path.relative_to(folder)): path.read_text() for path in paths}

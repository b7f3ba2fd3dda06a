"""Tasks for each executor, with the targets of `tests/strangers/behaviours.py`."""

from contextlib import suppress

import psutil
import psycopg

from support import pythons
from support.stores import ROOT

FOLDER = ROOT / "tests/strangers"
JOB = (FOLDER / "job.sh").as_posix()
PIPELINE = '(trap "" TERM; setsid sh "$0" "$1" &); sh "$0" "$1" | cat'
OWN = ["pool", "loop", "thread"]
CALLS = {
    "oldest": ("oldest", "behave"),
    "newest": ("newest", "behave"),
    "oldest-async": ("oldest", "behave_async"),
    "newest-async": ("newest", "behave_async"),
}
"""The Python and the function of each executor that uses `call` of `shell.run`."""
PLAIN_CALLS = ["oldest", "newest"]


def connect(stack):
    return psycopg.connect(stack.env["DATABASE_URL"].replace("+psycopg", ""))


def create(stack, executor, *args, **fields):
    if executor == "command":
        argv = ["sh", "-c", PIPELINE, JOB, args[1]] if args[0] == "pipeline" else ["sh", JOB, args[1]]
        return stack.create(target="shell.run", args=[argv], **{"schedule": {"type": "now"}} | fields)
    if executor in CALLS:
        age, function = CALLS[executor]
        call = {"function": f"behaviours:{function}", "args": list(args)}
        kwargs = {"argv": [pythons.empty(age)], "cwd": str(FOLDER), "call": call}
        return stack.create(target="shell.run", kwargs=kwargs, **{"schedule": {"type": "now"}} | fields)
    return stack.create(target=f"{executor}.behave", args=list(args), **{"schedule": {"type": "now"}} | fields)


def ended(stack, task):
    return stack.api.get(f"/runs/{stack.ended(task, within=60)[0]['id']}").json()


def outcomes(run):
    return [attempt["outcome"] for attempt in run["attempts"]]


class Job:
    """A program that an executor runs, judged by the file that it writes."""

    def __init__(self, stack, executor, folder, behaviour="job", **fields):
        self.file = folder / f"{executor}-{behaviour}"
        self.file.touch()
        self.task = create(stack, executor, behaviour, str(self.file), **fields)

    def events(self):
        return self.file.read_text().split()[::2]

    def pids(self):
        return [int(word) for word in self.file.read_text().split()[1::2]]

    def is_first_alive(self):
        return is_alive(self.pids()[0])

    def end(self):
        self.file.with_suffix(".end").touch()


def is_alive(pid):
    with suppress(psutil.NoSuchProcess):
        return psutil.Process(pid).status() != psutil.STATUS_ZOMBIE
    return False

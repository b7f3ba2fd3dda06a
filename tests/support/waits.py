"""Tasks and waits in the fixture `system`, and a reader of their pipeline grid."""

import html
import re
from contextlib import contextmanager

import punctual
from app.broker.celery_app import celery_app
from support import obstacles
from support.system.waiting_worker import WaitingWorker
from workers.targets import upstream

WAIT = "upstream.wait"
HOUR, DAY = 3600, 86400
TICK = 0.001
"""A first slot must be in the future."""
MANUAL = {"type": "manual"}


@contextmanager
def with_waits(system):
    """Give the workers the target. The runs of a `job` fail while their name is in `broken`, and skip in `idle`."""
    system.broken, system.idle = set(), set()

    @celery_app.task(name="waits.flaky", shared=False, lazy=False)
    def flaky(name, mode="usual"):
        assert name not in system.broken, mode
        if name in system.idle:
            raise punctual.Skip("nothing new")

    upstream.register()
    plain = system.workers[:]
    for worker in plain:
        worker.stop()
        start_worker(system, shard=worker.shard)
    system.worker = system.workers[len(plain)]
    yield system
    for name in (WAIT, "waits.flaky"):
        celery_app.tasks.pop(name, None)


def start_worker(system, **options):
    system.add_worker(WaitingWorker, **options)
    obstacles.deploy(system, celery_app.tasks[WAIT], celery_app.tasks["waits.flaky"])


def daily(system, seconds, every=DAY):
    return {"type": "interval", "every": every, "anchor": system.clock.at(seconds + TICK)}


def job(system, name, schedule, **fields):
    task = system.create(
        **{"name": name, "target": "waits.flaky", "kwargs": {"name": name}} | fields, schedule=schedule
    )
    system.advance(TICK)
    return task


def wait(system, *tasks, **fields):
    return system.create(**{"target": WAIT, "kwargs": {"tasks": list(tasks)}, "timeout": 4} | fields)


def act(system, task, action, **body):
    return system.post(f"/tasks/{task['id']}/{action}", **body)


def go_to(system, seconds):
    """Move to so many seconds after the start of the test."""
    system.advance(seconds + 0.1 - system.clock.elapsed.total_seconds())
    system.settle()


def cron(expression, zone="UTC"):
    return {"type": "cron", "expression": expression, "timezone": zone}


def at(system, day, hour, seconds=8):
    """Move to an hour of a day, and let the system work. The clock begins at noon, and the first night is of day 1."""
    go_to(system, day * DAY + (hour - 12) * HOUR)
    system.run_for(seconds)


def states(system, task):
    return [run["reason"] if run["state"] == "skipped" else run["state"] for run in system.runs(task)]


def retry(system, run, seconds=12, **body):
    answer = system.post(f"/runs/{run['id']}/retry", **body)
    system.run_for(seconds)
    return answer


def outcome(system, task, within=10):
    """Return the state of the task's last run, or the part of its error that names the missing tasks."""
    run = system.ended(task, within=within)[-1]
    return run["error"]["message"].removeprefix("Still waiting at the timeout for ") if run["error"] else run["state"]


def page(client, path):
    answer = client.get(path)
    assert answer.status_code == 200
    return answer.text


def grid(client, task):
    """Return the cells of each row, as the state and the note of each: `failed: rates failed`."""
    rows = {}
    for row in re.findall(r"<tr data-key=.*?</tr>", page(client, f"/tasks/{task['id']}/pipeline"), re.DOTALL):
        cells = []
        for state, content in re.findall(r'<td [^>]*class="(\w+)">(.*?)</td>', row, re.DOTALL):
            note = re.search(r"<small[^>]*>(.*?)</small>", content)
            cells.append(f"{state}: {html.unescape(note[1])}" if note else state)
        rows[html.unescape(re.search(r"<a [^>]*>(.*?)</a>", row)[1])] = cells
    return rows

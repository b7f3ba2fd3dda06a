"""A connected worker whose set-up cannot work ends at its start."""

import subprocess
import sys

import pytest
from support.stores import ROOT

PROGRAM = """
import celery, punctual.celery

app = celery.Celery("shop", broker="memory://")
punctual.celery.connect(app)
{change}
app.Worker(pool="solo", quiet=True).start()
"""


@pytest.mark.parametrize(
    ("change", "advice"),
    [
        ("app.conf.accept_content = ['yaml']", "Add 'json' to the setting `accept_content`"),
        ("app.conf.broker_url = 'filesystem://'", "Use RabbitMQ or Redis"),
        ("celery.VERSION = (5, 3, 6)", "Install Celery 5.4 or newer"),
        ("import celery.worker.request as r; del r.Request._context", "Request._context, which `connect` needs"),
        ("import celery.worker.request as r; r.Request._announce_revoked = lambda self: 0", "Upgrade the package"),
    ],
)
def test_the_worker_ends_with_one_line(change, advice):
    command = [sys.executable, "-Wignore", "-c", PROGRAM.format(change=change)]  # Celery warns about root
    ended = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, timeout=120, check=False)
    [line] = ended.stderr.splitlines()
    assert (ended.returncode, line.partition(" ")[0]) == (1, "punctual:")
    assert advice in line


FAULTS = {
    "at first": "os.ftruncate = lambda *_: os.close(-1)",
    "halfway": "type(app.tasks['note']).Request = 'no_such_module:Request'",
}

WORK = """
import os, sys

@app.task(name="note")
def note():
    print("executed", file=sys.__stdout__, flush=True)
    os._exit(0)

{fault}
celery.signals.worker_init.connect(
    lambda **_: setattr(type(app.tasks["note"]), "Request", celery.Task.Request), weak=False
)
app.send_task("note", headers={{"punctual": {{"run": "1", "attempt": 1}}}})
"""


@pytest.mark.thorough
@pytest.mark.parametrize("fault", FAULTS.values(), ids=FAULTS)
def test_an_unexpected_error_is_logged_and_the_worker_executes_its_tasks(fault):
    command = [sys.executable, "-Wignore", "-c", PROGRAM.format(change=WORK.format(fault=fault))]
    ended = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, timeout=120, check=False)
    [line] = [line for line in ended.stderr.splitlines() if "ERROR" in line]
    assert "cannot connect this worker to Punctual" in line
    assert "Traceback" in ended.stderr
    assert ended.stdout == "executed\n"

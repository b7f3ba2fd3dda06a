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

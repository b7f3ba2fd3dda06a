"""Threads of a worker connect to the broker while it forks."""

import subprocess
import sys

from support.stores import ROOT

PROGRAM = """
import importlib._bootstrap, celery
from punctual.celery import forks

app = celery.Celery(broker="amqp://127.0.0.1")
forks.import_for_connections(app)
lock = importlib._bootstrap._get_module_lock
importlib._bootstrap._get_module_lock = lambda name: print(name) or lock(name)
app.connection_for_write().transport
"""


def test_a_new_connection_takes_no_import_lock():
    assert subprocess.check_output([sys.executable, "-c", PROGRAM], cwd=ROOT, text=True) == ""

"""Threads of a worker connect to the broker while it forks."""

import subprocess
import sys

import pytest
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


FORK_WHILE_LOCKED = """
import os, signal, threading, celery, redis
from kombu.transport.redis import Channel
from punctual.celery import forks

app = celery.Celery(broker="redis://127.0.0.1")
pool = redis.ConnectionPool()
forks.prepare(app)
thread = threading.Thread(target={lock}.acquire)
thread.start()
thread.join()
if child := os.fork():
    raise SystemExit(os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]))
signal.alarm(20)
{use}
"""


@pytest.mark.parametrize(
    ("lock", "use"),
    [
        ("pool._lock", "pool.disconnect()"),
        ("vars(celery.Celery)['amqp'].lock", "app.amqp"),
        ("vars(Channel)['client'].lock", "Channel.client"),
    ],
)
def test_a_child_does_not_wait_for_a_lock_that_a_thread_held_during_the_fork(lock, use):
    program = FORK_WHILE_LOCKED.format(lock=lock, use=use)
    assert subprocess.run([sys.executable, "-c", program], cwd=ROOT, check=False).returncode == 0

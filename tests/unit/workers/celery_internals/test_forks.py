"""Threads of a worker connect to the broker while it forks."""

import subprocess
import sys

import pytest
from support.stores import ROOT


def run(program):
    env = {"PYTHONPATH": str(ROOT)}
    return subprocess.check_output([sys.executable, "-c", program], cwd=ROOT, env=env, text=True).split()


PROGRAM = """
import importlib._bootstrap, celery
from workers.celery_internals import forks

app = celery.Celery(broker="amqp://127.0.0.1")
forks.import_for_connections(app)
lock = importlib._bootstrap._get_module_lock
importlib._bootstrap._get_module_lock = lambda name: print(name) or lock(name)
app.connection_for_write().transport
"""


def test_a_new_connection_takes_no_import_lock():
    assert subprocess.check_output([sys.executable, "-c", PROGRAM], cwd=ROOT, text=True) == ""


FORK_WHILE_LOCKED = """
import importlib, os, signal, threading, celery, redis, sqlalchemy
from app import models
from kombu.transport.redis import Channel
from workers.celery_internals import forks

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
print("done")
"""


@pytest.mark.parametrize(
    ("lock", "use"),
    [
        ("pool._lock", "pool.disconnect()"),
        ("vars(celery.Celery)['amqp'].lock", "app.amqp"),
        ("vars(Channel)['client'].lock", "Channel.client"),
        ("sqlalchemy.orm.mapperlib._CONFIGURE_MUTEX", "str(sqlalchemy.select(models.Run.id))"),
        ("(held := importlib._bootstrap._get_module_lock('importlib.readers'))", "import importlib.readers"),
    ],
)
def test_a_child_does_not_wait_for_a_lock_that_a_thread_held_during_the_fork(lock, use):
    assert run(FORK_WHILE_LOCKED.format(lock=lock, use=use)) == ["done"]


FORK_WHILE_LOGGING = """
import logging, os, threading, time, celery
from workers.celery_internals import forks

is_writing, has_begun = threading.Event(), threading.Semaphore(0)

class SlowHandler(logging.Handler):
    def emit(self, record):
        is_writing.set()
        has_begun.release()
        time.sleep(0.5)
        is_writing.clear()

logging.getLogger().addHandler(SlowHandler())
forks.prepare(celery.Celery(broker="memory://"))
for _ in range(2):  # the first fork must release the handler
    log = logging.getLogger("punctual.celery.worker.beside.sender")
    threading.Thread(target=log.warning, args=["text"], daemon=True).start()
    assert has_begun.acquire(timeout=20)
    if not os.fork():
        print(is_writing.is_set(), flush=True)
        os._exit(0)
    os.wait()
"""


def test_a_fork_waits_for_a_thread_that_writes_a_log_line():
    assert run(FORK_WHILE_LOGGING) == ["False", "False"]


PREPARE = """
import sys, celery
from workers.celery_internals import forks

{before}
forks.prepare(celery.Celery(broker="memory://"))
print("done")
"""


@pytest.mark.parametrize(
    "before",
    ["sys.modules['redis'] = type(sys)('redis')", "sys.modules['lazy'] = celery.local.Proxy(lambda: sys.exit(1))"],
)
def test_unusual_modules_of_an_app_do_not_stop_the_preparation(before):
    assert run(PREPARE.format(before=before)) == ["done"]

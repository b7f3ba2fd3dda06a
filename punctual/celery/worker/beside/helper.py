"""The process beside a connected worker that talks to Punctual.

Celery's main process forks the pool, and a child waits for ever for a lock that another thread held during its fork.
So that process gets no thread of ours. The helper also keeps working while a task blocks the worker in a C call.
"""

import _socket
import _thread
import contextlib
import logging
import math
import os
import pickle
import signal
import stat
import sys
import time
from collections.abc import Callable
from typing import Any

import billiard
from celery import Celery, platforms

from punctual.celery.execution.spawning import Channels
from punctual.celery.worker.beside.relay import STOP_TIMEOUT, Relay
from punctual.types import Json

START_TIMEOUT = 30.0
"""Seconds for which a starting worker waits for its helper, because a spawned one must import the app."""

RESTART_INTERVAL = 5.0

IGNORED_SIGNALS = ("SIGINT", "SIGTERM", "SIGQUIT", "SIGHUP", "SIGUSR1", "SIGUSR2")
"""Ctrl-C and systemd signal all processes of a worker, but the helper must report until the last task has ended."""

log = logging.getLogger(__name__)


class Helper:
    """Starts and ends the process. Only the worker's main process uses it."""

    def __init__(self, app: Celery, worker: str, channels: Channels) -> None:
        self.arguments = app, worker, channels, os.getpid()
        self.channels = channels
        self.process: Any = None
        self.restart_at = -math.inf

    def revive(self, state: Json) -> bool:
        """Start the process unless it is running. Return whether it was started."""
        if time.monotonic() < self.restart_at or (self.process and self.process.is_alive()):
            return False
        self.restart_at = time.monotonic() + RESTART_INTERVAL
        if is_restart := self.process is not None:
            log.warning("Punctual's helper process has ended with code %s, starting another", self.process.exitcode)
        try:
            self._start(state, is_spawned=billiard.get_start_method() != "fork")
        except (pickle.PicklingError, AttributeError, TypeError):  # only a pool that spawns needs to pickle the app
            self._start(state, is_spawned=False)
        if not is_restart:  # otherwise the first runs would execute without a claim
            self._wait_while(lambda: not self.channels.has_helper[0], START_TIMEOUT)
        return True

    def _start(self, state: Json, *, is_spawned: bool) -> None:
        context = billiard.get_context("spawn" if is_spawned else "fork")  # a fork server would become its parent
        process = context.Process(target=_main, name="Punctual", args=(*self.arguments, state, is_spawned))
        process.start()
        self.process = process

    def join(self) -> None:
        """Wait until the process has sent its last reports, and kill it if the broker does not accept them."""
        self._wait_while(lambda: True, STOP_TIMEOUT)
        if self.process and self.process.is_alive():
            os.kill(self.process.pid, signal.SIGKILL)
            self._wait_while(lambda: True, 1)

    def _wait_while(self, condition: Callable[[], bool], timeout: float) -> None:
        end = time.monotonic() + timeout
        while self.process and self.process.is_alive() and condition() and time.monotonic() < end:
            time.sleep(0.01)


def _main(app: Celery, worker: str, channels: Channels, main_process: int, state: Json, is_spawned: bool) -> None:  # noqa: FBT001
    for name in IGNORED_SIGNALS:
        signal.signal(getattr(signal, name), signal.SIG_IGN)
    platforms.set_mp_process_title("celeryd", hostname=worker)
    if is_spawned:
        app.set_default()
        app.loader.init_worker()
        app.log.setup(int(os.environ.get("CELERY_LOG_LEVEL") or 0), os.environ.get("CELERY_LOG_FILE") or None)
    else:
        _disconnect_inherited_sockets()

    def work() -> None:
        try:
            Relay(app, worker, channels, main_process, state).run()
            os._exit(0)
        except Exception:
            log.exception("Punctual's helper process has failed")
        finally:
            os._exit(1)

    # A fork copies the greenlets of gevent and eventlet, even running tasks. They belong to this thread, so it sleeps.
    _native_thread_starter()(work, ())
    while True:
        signal.pause()


def _native_thread_starter() -> Any:
    if (gevent := sys.modules.get("gevent.monkey")) and gevent.is_module_patched("threading"):
        return gevent.get_original("_thread", "start_new_thread")
    if eventlet := sys.modules.get("eventlet.patcher"):
        return eventlet.original("_thread").start_new_thread
    return _thread.start_new_thread


def _disconnect_inherited_sockets() -> None:
    """Replace the worker's connections by broken ones, so that the app's code in this process opens its own."""
    timeout = _socket.getdefaulttimeout()
    _socket.setdefaulttimeout(None)  # otherwise a new object makes its socket non-blocking, also for the worker
    broken, peer = _socket.socketpair()
    peer.close()
    for descriptor in map(int, os.listdir("/dev/fd")):  # noqa: PTH208
        with contextlib.suppress(OSError):  # the descriptor of the listing itself is already closed
            if descriptor > 2 and stat.S_ISSOCK(os.fstat(descriptor).st_mode):  # noqa: PLR2004 - the standard streams
                socket = _socket.socket(fileno=descriptor)
                is_connection = socket.type == _socket.SOCK_STREAM
                socket.detach()
                if is_connection:
                    os.dup2(broken.fileno(), descriptor, inheritable=False)
    broken.close()
    _socket.setdefaulttimeout(timeout)

"""The sockets and the memory that the processes of a worker share, even if they are spawned, as on macOS.

A spawned process rebuilds the app from a pickle, and may never import the module that calls `connect`.
"""

import _socket
import math
import mmap
import os
import struct
import tempfile
from collections.abc import Callable
from typing import Any, NamedTuple

from billiard import context, reduction
from celery import Celery

from punctual.celery.shared.reports import MAX_TEXT

MAX_CANCELLED_RUNS = 20_000

HANDOVER_TIMEOUT = 0.5
"""Seconds for which a claim waits for room in its socket."""


class Channels:
    """Created by the main process, which keeps all ends open for later pool and helper processes."""

    def __init__(self) -> None:
        self.reports = _socket_pair()
        self.reports.inbox.setsockopt(_socket.SOL_SOCKET, _socket.SO_RCVBUF, 8 * MAX_TEXT)
        self.reports.outbox.setsockopt(_socket.SOL_SOCKET, _socket.SO_SNDBUF, 4 * MAX_TEXT)
        self.reports.outbox.settimeout(None)
        # Python's own timeout would raise the same exception as the alarm of a task
        self.reports.outbox.setsockopt(_socket.SOL_SOCKET, _socket.SO_SNDTIMEO, struct.pack("ll", 1, 0))
        self.claims = _socket_pair()
        self.claims.inbox.settimeout(0)
        self.claims.outbox.settimeout(HANDOVER_TIMEOUT)
        self.claim_numbers = SharedMemory.create(8)
        self.claim_numbers[:] = struct.pack("d", math.inf)  # see `Claimant`
        self.orders = SharedMemory.create(16 * 1024)
        self.cancelled_runs = SharedMemory.create(44 * MAX_CANCELLED_RUNS)
        self.has_helper = SharedMemory.create(1)
        self.has_answer = SharedMemory.create(1)


def call_in_children(app: Celery, function: Callable[..., None], *arguments: Any) -> None:
    """Let each spawned process call `function(app, *arguments)` with its own app, before it imports the tasks."""

    def reduce(_protocol: int) -> Any:
        if context.get_spawning_popen() is None:  # the app is pickled for another purpose
            return app.__reduce__()
        return _rebuild, (*app.__reduce__(), function, arguments)

    vars(app)["__reduce_ex__"] = reduce


def _rebuild(create: Callable[..., Celery], options: Any, function: Callable[..., None], arguments: Any) -> Celery:
    app = create(*options)
    function(app, *arguments)
    return app


class SharedSocket(_socket.socket):
    """A socket that any number of threads, greenlets and processes may use at once."""

    def __reduce__(self) -> Any:
        return _open_socket, (reduction.DupFd(self.fileno()), self.gettimeout())


class SocketPair(NamedTuple):
    inbox: SharedSocket
    outbox: SharedSocket


def _socket_pair() -> SocketPair:
    ends = _socket.socketpair(_socket.AF_UNIX, _socket.SOCK_DGRAM)
    return SocketPair(*(SharedSocket(fileno=end.detach()) for end in ends))


def _open_socket(handle: Any, timeout: float | None) -> SharedSocket:
    socket = SharedSocket(fileno=_detach(handle))
    socket.settimeout(timeout)
    return socket


class SharedMemory(mmap.mmap):
    """Memory that the main process of a worker shares with its children."""

    descriptor: int

    @classmethod
    def create(cls, size: int) -> "SharedMemory":
        if hasattr(os, "memfd_create"):  # needs no writable folder
            descriptor = os.memfd_create("punctual")
        else:
            with tempfile.TemporaryFile() as file:
                descriptor = os.dup(file.fileno())
        os.ftruncate(descriptor, size)
        return _map(descriptor)

    def __reduce__(self) -> Any:
        return _open_memory, (reduction.DupFd(self.descriptor),)


def _open_memory(handle: Any) -> SharedMemory:
    return _map(_detach(handle))


def _map(descriptor: int) -> SharedMemory:
    memory = SharedMemory(descriptor, 0)
    memory.descriptor = descriptor
    return memory


def _detach(handle: Any) -> int:
    descriptor = int(handle.detach())
    os.set_inheritable(descriptor, False)  # noqa: FBT003 - otherwise the programs that a task starts would get it
    return descriptor

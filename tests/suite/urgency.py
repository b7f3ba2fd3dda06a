"""A plugin that reports since when a test has held a connection to PostgreSQL, and the reader of that report.

While stacks start, a process at the low priority gets a few percent of a core. Punctual's time limits would then end a
transaction that needs a fraction of a second. So `script/test` raises the priority until that transaction has ended.
"""

import math
import os
import struct
import time

import pytest
from sqlalchemy import Pool, event

VARIABLE = "TEST_URGENCY_FILE"

URGENT_AFTER = 1.0
"""The age in seconds at which a transaction is urgent. PostgreSQL ends an idle one after 4 s."""

FILE = pytest.StashKey[str]()
"""The report of this process. A test may pass it to a pytest that it waits for."""

_TIME = struct.Struct("d")


def pytest_configure(config):
    # removed, so that a pytest that a test starts does not write to the file
    if not (path := os.environ.pop(VARIABLE, None)):
        return
    config.stash[FILE] = path
    pid, descriptor = os.getpid(), os.open(path, os.O_WRONLY | os.O_CREAT, 0o600)
    now = time.monotonic  # some tests replace the clock
    taken_at = {}

    def write():
        # Threads may write in the wrong order. That only affects the priority, until the next write.
        if os.getpid() == pid:
            os.pwrite(descriptor, _TIME.pack(min(taken_at.copy().values(), default=math.inf)), 0)

    @event.listens_for(Pool, "checkout")
    def begin(_connection, record, _proxy):
        taken_at[id(record)] = now()
        write()

    @event.listens_for(Pool, "checkin")
    def end(_connection, record):
        taken_at.pop(id(record), None)
        write()

    class Reset:
        def pytest_runtest_logfinish(self):
            taken_at.clear()  # a test may keep or detach a connection
            write()

    config.pluginmanager.register(Reset())


def is_urgent(path):
    """Return whether the process that writes this file is in a long transaction."""
    try:
        [since] = _TIME.unpack(path.read_bytes())
    except (FileNotFoundError, struct.error):
        return False
    return time.monotonic() > since + URGENT_AFTER

"""A program that ends a process at its deadline. Each line of the input has the seconds until then, and a name."""

import os
import select
import signal
import sys
import time
from contextlib import suppress

PRINT_TIMEOUT = 5
"""Seconds that the process has to print its stacks."""


def wait_for_deadline():
    """Return the last line if its time has passed, or None if the process has ended."""
    seconds, line = None, None
    while select.select([sys.stdin], [], [], seconds)[0]:
        # each line is written at once, and this is more than a pipe holds, so no line is cut
        lines = os.read(sys.stdin.fileno(), 1024 * 1024).splitlines()
        if not lines:
            return None
        line = lines[-1].decode()
        seconds = float(line.split()[0])
    return line


def end(pid, line):
    seconds, name = line.split(" ", 1)
    with suppress(ProcessLookupError):
        os.kill(pid, 0)  # a forked child may have kept the pipe open
        print(f"\nTimeout: {name} did not end within {seconds} s", file=sys.stderr, flush=True)
        os.kill(pid, signal.SIGABRT)  # pytest has enabled faulthandler, which prints the stacks
        for _ in range(PRINT_TIMEOUT * 10):
            time.sleep(0.1)
            os.kill(pid, 0)
        os.kill(pid, signal.SIGKILL)


if __name__ == "__main__" and not os.fork():
    os.setsid()  # Ctrl-C is for the tests, which may then hang in their teardown
    if overdue := wait_for_deadline():
        end(int(sys.argv[1]), overdue)

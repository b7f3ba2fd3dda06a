"""A program that ends a process and its descendants at a deadline. Each line of its input has seconds and a name."""

import os
import select
import signal
import sys
from contextlib import suppress

import psutil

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
    try:
        process = psutil.Process(pid)
        descendants = process.children(recursive=True)  # they cannot be found once their parent has ended
    except psutil.NoSuchProcess:  # a forked child has kept the pipe open
        return
    print(f"\nTimeout: {name} did not end within {seconds} s", file=sys.stderr, flush=True)
    with suppress(psutil.Error):
        process.send_signal(signal.SIGABRT)  # pytest has enabled faulthandler, which prints the stacks
        process.wait(PRINT_TIMEOUT)
    for each in (process, *descendants):
        with suppress(psutil.Error):
            each.kill()


if __name__ == "__main__" and not os.fork():
    os.setsid()  # Ctrl-C is for the tests, which may then hang in their teardown
    if overdue := wait_for_deadline():
        end(int(sys.argv[1]), overdue)

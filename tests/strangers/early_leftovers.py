"""Widens the times around the leftovers of a program, because a busy machine can stall for the usual 1 s.

With a timeout of 60 s, a worker waits 4 s for leftovers. If it ignored the timeout, it would wait for an hour.
"""

from workers import programs
from workers.targets import commands

commands.TIMEOUT_MARGIN = 56
programs.LEFTOVER_TIMEOUT = 3600

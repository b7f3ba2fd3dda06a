"""Divides the test files into groups. Each group runs in one process, which collects only its own files.

Tests on real processes mostly wait, but must not wait for a processor: a lease lasts 3 s. So each core gets at most one
group of them. All other tests fill their waits, at a low priority.
"""

import math
from dataclasses import dataclass, field

from suite import ROOT

WITH_STACKS = (
    "tests/acceptance/",
    "tests/faults/",
    "tests/integration/scheduling/test_watchdog.py",
    "tests/integration/upgrades/test_releases.py",
    "tests/integration/upgrades/test_upgrade_backup.py",
    "tests/integration/upgrades/test_upgrade_shards.py",
)
"""The folders and files whose tests start Punctual's processes."""

ALONE = ("tests/acceptance/test_limits_in_cluster.py",)
"""The files that require a rate of calls, which needs spare processor time. They run after all others."""

MAX_CORES = 4
"""More cores are not used, because each group needs its own servers and virtual host."""

MIN_SECONDS = 60
"""The recorded seconds that justify a further group, whose servers and imports take about 15 s."""


@dataclass
class Group:
    name: str
    has_stacks: bool
    is_alone: bool = False
    files: list[str] = field(default_factory=list)
    seconds: float = 0


def all_files():
    """Return the path of each test file, relative to the checkout."""
    return sorted(path.relative_to(ROOT).as_posix() for path in (ROOT / "tests").rglob("test_*.py"))


def has_stacks(file):
    return file.startswith(WITH_STACKS)


def part(name):
    """Return the files of the part `stacks`, or of `others`. Two machines can each run one."""
    return [file for file in all_files() if has_stacks(file) == (name == "stacks")]


def divide(seconds, cores):
    """Return groups of about equal duration. `seconds` has the duration of each file."""
    cores = min(cores, MAX_CORES)
    alone, with_stacks, others = {}, {}, {}
    for file, duration in seconds.items():
        if file in ALONE and duration:  # without a duration, it has no test in these levels
            alone[file] = duration
        elif has_stacks(file):
            with_stacks[file] = duration
        else:
            others[file] = duration
    groups = _balance(with_stacks, most=cores, name="stacks")
    groups += _balance(others, most=cores + 1, name="others")  # one more, because these tests wait too
    if alone:
        groups.append(Group("alone", has_stacks=True, is_alone=True, files=sorted(alone), seconds=sum(alone.values())))
    return groups


def _balance(seconds, most, name):
    count = max(1, math.ceil(sum(seconds.values()) / MIN_SECONDS))
    count = min(count, most, len(seconds))
    groups = [Group(f"{name} {number}", has_stacks=name == "stacks") for number in range(1, count + 1)]
    for file in sorted(seconds, key=lambda file: (-seconds[file], file)):
        shortest = min(groups, key=lambda group: (group.seconds, len(group.files)))
        shortest.files.append(file)
        shortest.seconds += seconds[file]
    for group in groups:
        group.files.sort()
    return groups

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

MAX_CORES = 4
"""More cores are not used, because each group needs servers and a virtual host of its own."""

MIN_SECONDS = 60
"""The recorded seconds that justify a further group, whose servers and imports take about 15 s."""


@dataclass
class Group:
    name: str
    has_stacks: bool
    files: list[str] = field(default_factory=list)
    seconds: float = 0


def all_files():
    """Return the path of each test file, relative to the checkout."""
    return sorted(path.relative_to(ROOT).as_posix() for path in (ROOT / "tests").rglob("test_*.py"))


def has_stacks(file):
    return file.startswith(WITH_STACKS)


def divide(seconds, cores):
    """Return groups of about equal duration. `seconds` has the duration of each file."""
    cores = min(cores, MAX_CORES)
    with_stacks = {file: seconds[file] for file in seconds if has_stacks(file)}
    others = {file: seconds[file] for file in seconds if not has_stacks(file)}
    stack_groups = _balance(with_stacks, most=cores, name="stacks")
    other_groups = _balance(others, most=cores + 1, name="others")  # one more, because these tests wait too
    return stack_groups + other_groups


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

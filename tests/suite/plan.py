"""Divides the test files into phases, which run one after the other. pytest-xdist distributes the files of a phase."""

from dataclasses import dataclass

from suite import ROOT

MAIN_JOB = "tests/acceptance/test_main_job.py"

WITH_STACKS = (
    "tests/acceptance/",
    "tests/faults/",
    "tests/integration/scheduling/test_watchdog.py",
    "tests/integration/upgrades/test_releases.py",
    "tests/integration/upgrades/test_upgrade_backup.py",
    "tests/integration/upgrades/test_upgrade_incidents.py",
    "tests/integration/upgrades/test_upgrade_shards.py",
)
"""The folders and files whose tests start Punctual's processes."""

ALONE = ("tests/acceptance/test_limits_in_cluster.py", "tests/faults/test_kubernetes_node.py")
"""The files that require a rate of calls, which needs spare CPU time. Their tests are above the level `ci`."""

MAX_CORES = 4
"""More cores are not used, because each process needs its own servers and virtual host."""


@dataclass(frozen=True)
class Phase:
    name: str
    files: list[str]
    processes: int
    markers: str


def all_files():
    """Return the path of each test file, relative to the checkout."""
    return sorted(path.relative_to(ROOT).as_posix() for path in (ROOT / "tests").rglob("test_*.py"))


def has_stacks(file):
    return file.startswith(WITH_STACKS)


def part(name):
    """Return the files of `stacks`, of `others`, or of a share such as `2/4`. Raise ValueError for another name."""
    if name in {"stacks", "others"}:
        return [file for file in all_files() if has_stacks(file) == (name == "stacks")]
    number, count = map(int, name.split("/"))
    if not 1 <= number <= count:
        raise ValueError(name)
    return all_files()[number - 1 :: count]


def divide(files, levels, cores):
    """Return the phases for these files. `levels` are marker expressions."""
    cores = min(cores, MAX_CORES)
    phases = []

    def add(name, chosen, processes, markers):
        if chosen and markers:
            phases.append(Phase(name, chosen, min(processes, len(chosen)), markers))

    markers = " or ".join(level for level in levels if level != "release")
    # one more than cores, because these tests also wait
    add("in-process", [file for file in files if not has_stacks(file)], cores + 1, markers)
    # A lease lasts 3 s, so a stack must not wait for a core.
    add("stacks", [file for file in files if has_stacks(file) and file not in ALONE], cores, markers)
    if "full" in markers:
        add("alone", [file for file in files if file in ALONE], 1, markers)
    if "release" in levels:
        add("release", files, 1, "release")
    return phases

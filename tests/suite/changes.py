"""Chooses the test files for `script/test --changed`, from the imports and the names of the files.

A central module concerns almost all tests. So the closest ones are chosen, until their recorded time fills a budget.
"""

import re
import subprocess
from collections import defaultdict
from functools import cache
from pathlib import PurePosixPath

from suite import ROOT, plan

MAIN_JOB = "tests/acceptance/test_main_job.py"

BUDGET = 150
"""Recorded seconds of the chosen files, without the main job and without test files that have changed themselves."""

TEST_FOLDERS = {
    "alembic/": ("upgrades", "database"),
    "app/access/": ("api",),
    "app/broker/": ("scheduling", "apps"),
    "app/db/": ("database",),
    "app/dispatch/": ("scheduling", "rules"),
    "app/forecast/": ("monitoring",),
    "app/monitoring/": ("rules",),
    "app/notifications/": ("rules",),
    "app/outgoing/": ("http_request",),
    "app/queries/": ("api",),
    "app/runs/": ("rules",),
    "app/schemas/": ("api",),
    "app/tasks/": ("api", "scheduling"),
    "beat/": ("scheduling", "rules"),
    "deploy/": ("operations", "deployment"),
    "punctual/celery/": ("apps", "rules"),
    "web/schemas/": ("api",),
    "web/ui/": ("pages",),
    "workers/": ("rules",),
}
"""The folders in `tests/integration/` that test a part of the code under another name."""

IMPORT = re.compile(r"^ *(?:import ([\w.]+)|from ([\w.]+) import (\([^)]*\)|.*))", re.MULTILINE)


def changed_files(revision):
    """Return the files that differ from a revision, including new ones. May raise CalledProcessError."""
    changed = _git("diff", "--name-only", "--no-renames", "-z", "--end-of-options", revision, "--")
    new = _git("ls-files", "--others", "--exclude-standard", "-z")
    return sorted({*changed, *new})


def choose(changed, seconds):
    """Return the test files to run, and the concerned files that exceed the budget, the closest first."""
    chosen = [file for file in seconds if file == MAIN_JOB or file in changed]
    rankings = [_rank(file, seconds) for file in changed]
    # the closest test of each changed file comes before the second of any
    places = [(place, test) for ranking in rankings for place, test in enumerate(ranking)]
    left_out, budget = [], BUDGET
    for _, test in sorted(places):
        if test in chosen or test in left_out:
            continue
        if seconds[test] <= budget and test not in plan.ALONE:  # no other file could run meanwhile
            budget -= seconds[test]
            chosen.append(test)
        else:
            left_out.append(test)
    return chosen, left_out


def _rank(file, seconds):
    """Return the test files that concern a file, the closest first."""
    if file in seconds:  # no other test uses a test file
        return []
    users = _with_fixtures(_users(file)) - seconds.keys()
    scores = {}
    for test in seconds:
        indirect = max((_closeness(test, user) for user in users), default=0)
        scores[test] = 2 * _closeness(test, file) + indirect
    concerned = [test for test in seconds if scores[test]]
    return sorted(concerned, key=lambda test: (-scores[test], seconds[test]))


def _with_fixtures(files):
    """Add the files that use a fixture among these files, through any number of further fixtures."""
    found = set(files)
    waiting = list(files)
    while waiting:
        file = waiting.pop()
        if file.startswith("tests/support/"):
            new = _users(file) - found
            found |= new
            waiting += new
    return found


def _closeness(test, file):
    score = 0
    is_below_conftest = file.endswith("conftest.py") and test.startswith(file.removesuffix("conftest.py"))
    if test in _users(file) or is_below_conftest:
        score += 3
    if _words(PurePosixPath(file).stem) & _words(PurePosixPath(test).stem):
        score += 2
    if _subjects(file) & _words(test):
        score += 1
    return score


@cache
def _words(text):
    """Return the words of a path in the singular, without the words that most paths have."""
    words = set(re.findall(r"[a-z0-9]+", text.lower())) - {"app", "init", "integration", "py", "test", "tests", "unit"}
    return {word.removesuffix("s") for word in words}


@cache
def _subjects(file):
    """Return the words of a file's folders, and of the folders that test them."""
    subjects = set(_words(str(PurePosixPath(file).parent)))
    for prefix, folders in TEST_FOLDERS.items():
        if file.startswith(prefix):
            subjects |= _words(" ".join(folders))
    return subjects


@cache
def _users(file):
    """Return the Python files that import a module, or that contain the name of another file."""
    if file.endswith(".py"):
        module = file.removeprefix("tests/").removesuffix(".py").removesuffix("/__init__").replace("/", ".")
        return _importers()[module]
    path = PurePosixPath(file)
    name = path.name if path.suffix else file
    return {user for user, source in _sources().items() if name in source}


@cache
def _importers():
    importers = defaultdict(set)
    for file, source in _sources().items():
        for module, package, names in IMPORT.findall(source):
            importers[module or package].add(file)
            for name in re.findall(r"\w+", names):
                importers[f"{package}.{name}"].add(file)
    return importers


@cache
def _sources():
    files = _git("ls-files", "--cached", "--others", "--exclude-standard", "-z", "*.py")
    existing = [file for file in files if (ROOT / file).exists()]
    return {file: (ROOT / file).read_text(encoding="utf-8", errors="replace") for file in existing}


def _git(*words):
    result = subprocess.run(["git", *words], cwd=ROOT, check=True, capture_output=True, text=True)
    return result.stdout.split("\0")[:-1]

"""Chooses the test files for `script/test --changed`, from the record of the code that each one executes.

Almost all tests execute a central function. So those that execute the most of it come first, until a budget is spent.
"""

import re
from collections import Counter
from functools import cache
from pathlib import PurePosixPath

from suite import checkout, definitions, usage

MAIN_JOB = "tests/acceptance/test_main_job.py"

BUDGET = 300
"""Recorded seconds of the chosen files. The main job and changed test files do not count."""

GROUPS = 3
"""The groups without stacks on two cores."""


def choose(changed, seconds, revision="HEAD"):
    """Return the test files to run, and the concerned files that exceed the budget, the closest first."""
    chosen = [file for file in seconds if file == MAIN_JOB or file in changed]
    rankings = [rank(file, changed_names(file, revision), seconds) for file in changed if file not in seconds]
    # the closest test of each changed file comes before the second of any
    places = [(place, seconds[test], test) for ranking in rankings for place, test in enumerate(ranking)]
    left_out, spent = [], 0
    for place, duration, test in sorted(places):
        if test in chosen or test in left_out:
            continue
        # the closest test is chosen however long it takes, and occupies only one of the groups that run side by side
        cost = min(duration, BUDGET / GROUPS) if place == 0 else duration
        if spent + cost <= BUDGET:
            spent += cost
            chosen.append(test)
        else:
            left_out.append(test)
    return chosen, left_out


def changed_names(file, revision):
    """Return the functions, classes and constants of a file that differ from a revision."""
    if not file.endswith(".py"):
        return set()
    before = definitions.parse(checkout.read_at(revision, file))
    return definitions.differing(before, _definitions(file))


def rank(file, names, seconds):
    """Return the test files that use a file, the closest to these definitions first.

    A test gets up to one point for the lines of the affected functions, and one for those of the whole file.
    """
    record = {test: used for test, used in _record().items() if test in seconds}
    affected = _affected(file, names)
    in_functions, in_file = Counter(), Counter()
    for test, used in record.items():
        in_functions[test] = sum(used.get(its_file, {}).get(name, 0) for its_file, name in affected)
        in_file[test] = sum(used.get(file, {}).values())
    points = _shares(in_functions) + _shares(in_file)
    return sorted(points, key=lambda test: (-points[test], seconds[test]))


def _shares(lines):
    most = max(lines.values(), default=0)
    return Counter({test: count / most for test, count in lines.items() if count})


def _affected(file, names):
    """Return the changed definitions with their files, and those that use their values.

    A constant, such as a statement of SQL, is built at the import. A test meets it only in the functions that use it.
    """
    found = {(file, name) for name in names}
    waiting = list(found)
    while waiting:
        new = set(_users(*waiting.pop())) - found
        found |= new
        waiting += new
    return found


def _users(file, name):
    """Yield the definitions that use a constant or a class, or the constants that a function builds."""
    own = _definitions(file).get(name)
    is_function = own is not None and definitions.is_function(own)
    for other in _files_that_name(file, name):
        for user, statements in _definitions(other).items():
            if is_function and definitions.is_function(statements):  # the record has these calls
                continue
            if definitions.mentions(statements, name) or user.startswith(f"{name}."):
                yield other, user


def _files_that_name(file, name):
    """Yield the file, and others that take the name from its module or from a package that exports it."""
    yield file
    path = PurePosixPath(file)
    owner = f"({re.escape(path.stem)}|{re.escape(path.parent.name)})"
    pattern = re.compile(rf"\b{owner}(\.| import \([^)]*| import .*)\b{re.escape(name)}\b")
    for other, source in _sources().items():
        if name in source and pattern.search(source):
            yield other


_record = cache(usage.load)


@cache
def _definitions(file):
    return definitions.parse(checkout.read(file))


@cache
def _sources():
    return {file: checkout.read(file) for file in checkout.all_files() if file.endswith(".py")}

"""Chooses the test files for `script/test --changed`, by their imports, names and commits.

It adds the files that import a changed module, that changed in one of its last five commits, or that are named after
that module, its package or a module that imports it. It also adds the unit tests of that package. They run up to the
level `ci`, unless `--full` is given.
"""

import ast
import subprocess
from functools import cache
from pathlib import PurePosixPath

from suite import ROOT, plan

LAST_COMMITS = 5

MAX_COMMIT_FILES = 40
"""A larger commit has no single subject."""


def changed_files(revision):
    """Return the files that differ from a revision, including new ones. May raise CalledProcessError."""
    changed = _git("diff", "--name-only", "--no-renames", "-z", "--end-of-options", revision, "--")
    new = _git("ls-files", "--others", "--exclude-standard", "-z")
    return sorted({*changed, *new})


def tests_of(file):
    """Return the test files that concern a file."""
    tests = set(plan.all_files())
    if file in tests:
        return {file}
    if file.endswith("/conftest.py"):
        return {test for test in tests if test.startswith(file.removesuffix("conftest.py"))}
    if not file.endswith(".py"):
        return _named_after(file, tests) | {test for test in tests if PurePosixPath(file).name in _read(test)}
    users = _importers(file)
    found = _named_after(file, tests) | (users & tests) | (_committed_with(file) & tests)
    found |= _unit_tests_of_package(file, tests)
    # Most tests reach a module through the API or a fixture, and are named after a module that calls it.
    for user in users - tests:
        found |= _named_after(user, tests)
        if user.startswith("tests/"):
            found |= _importers(user) & tests
        if file.startswith("tests/") and user.endswith("/conftest.py"):
            found |= tests_of(user)
    return found


def _committed_with(file):
    """Return the files of the last commits of a file, because many tests are named after behaviour, not modules."""
    try:
        commits = _git("log", f"-{LAST_COMMITS}", "--no-merges", "--format=%H", "-z", "--", file)
    except (subprocess.CalledProcessError, FileNotFoundError):  # a copy without git has no history
        return set()
    found = set()
    for commit in commits:
        files = _git("show", "--name-only", "--no-renames", "--format=", "-z", commit)
        if len(files) <= MAX_COMMIT_FILES:
            found.update(files)
    return found


def _named_after(file, tests):
    """Return the tests whose name contains that of the file or of its package, in the singular or the plural."""
    path = PurePosixPath(file)
    names = [path.stem, *path.parts[1:-1][-1:]]  # a top-level folder, such as `app`, names no subject
    if path.suffix == ".md":
        names = ["docs"]
    elif path.parts[0] == "alembic":
        names = ["schema", "upgrade", "releases"]
    return {
        test for test in tests for name in names if _words(name) in _words(PurePosixPath(test).stem)[len("_test") :]
    }


def _unit_tests_of_package(file, tests):
    package = PurePosixPath(file).parent
    if len(package.parts) < 2:  # a top-level folder names no subject
        return set()
    return {test for test in tests if PurePosixPath(test).parent == "tests/unit" / package}


def _words(name):
    return f"_{name}_".replace("s_", "_")


def _importers(file):
    module = file.removeprefix("tests/").removesuffix(".py").removesuffix("/__init__").replace("/", ".")
    name = module.rpartition(".")[2]
    return {each for each in _python_files() if name in _read(each) and module in _imports(each)}


@cache
def _imports(file):
    try:
        tree = ast.parse(_read(file))
    except SyntaxError:  # the linters report it
        return set()
    modules = set()
    for node in ast.walk(tree):
        if isinstance(node, ast.Import):
            modules.update(alias.name for alias in node.names)
        elif isinstance(node, ast.ImportFrom):
            modules.add(node.module)
            modules.update(f"{node.module}.{alias.name}" for alias in node.names)
    return modules


@cache
def _python_files():
    return [path.relative_to(ROOT).as_posix() for path in ROOT.glob("[!.]*/**/*.py")]


@cache
def _read(file):
    return (ROOT / file).read_text(encoding="utf-8", errors="replace")


def _git(*words):
    # in a container the files may belong to another user
    command = ["git", "-c", f"safe.directory={ROOT}", *words]
    result = subprocess.run(command, cwd=ROOT, check=True, capture_output=True, text=True, errors="replace")
    return result.stdout.split("\0")[:-1]

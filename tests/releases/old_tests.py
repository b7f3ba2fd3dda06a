"""Runs the previous release's tests against today's code, and compares their failures with `differences.toml`."""

import os
import shutil
import subprocess
import sys
import tomllib
from collections.abc import Collection, Sequence
from fnmatch import fnmatch
from pathlib import Path

from suite import reports
from support.stores import GIVEN

from drill import previous_release
from releases import FOLDER, ROOT

PARTS = {
    "api": ["tests/integration/api/test_*.py"],
    "cli": [
        "tests/integration/cli/test_*.py",
        "tests/unit/test_cli_*.py",
        "tests/unit/test_file_*.py",
        "tests/unit/test_import_*.py",
    ],
}
"""The files of each pytest process. Those of the command line include the client's."""

DIFFERENCES = tomllib.loads((FOLDER / "differences.toml").read_text("utf-8"))

OLD_CONFIG = "previous.toml"
"""The previous release's settings for pytest, because today's name plugins that its tests lack."""

OWN_VARIABLES = ("PUNCTUAL_", "CI", "DRILL", "TEST_LOOPBACK_", "PYTHONPATH", "PYTEST_")
"""Prefixes of the variables that old tests must not inherit, because they have their own guard and import path."""


def environment() -> dict[str, str]:
    inherited = {name: value for name, value in os.environ.items() if not name.startswith(OWN_VARIABLES)}
    return inherited | GIVEN


def combine(folder: Path) -> Path:
    """Return a new copy of this checkout, with the tests and the manual of the previous release.

    Its tests execute the examples of its manual, which users have copied.
    """
    checkout = folder / "checkout"
    left_out = [path.name for path in ROOT.glob(".*")] + ["docs", "tests"]
    shutil.copytree(ROOT, checkout, symlinks=True, ignore=lambda parent, _: left_out if Path(parent) == ROOT else [])
    old = previous_release.extract(folder / "old")
    (old / "docs").rename(checkout / "docs")
    (old / "tests").rename(checkout / "tests")
    (old / "pyproject.toml").rename(checkout / OLD_CONFIG)
    # for `script/punctual`. A link to our `.venv` would not do, because the script clears one that has moved.
    subprocess.run([checkout / "script/setup"], env=environment(), check=True)
    return checkout


def run(checkout: Path, part: str) -> list[reports.Report]:
    """Run the tests of a part. Raise RuntimeError if pytest cannot run them all."""
    files = []
    for pattern in PARTS[part]:
        found = sorted(checkout.glob(pattern))
        if not found:
            raise RuntimeError(f"The previous release has no {pattern}. Correct PARTS.")
        files += found
    report_file = checkout / f"{part}.jsonl"
    options = ["-c", OLD_CONFIG, "-q", "--tb=short", "--show-capture=no", "--continue-on-collection-errors"]
    env = environment() | {reports.VARIABLE: str(report_file)}
    done = subprocess.run([sys.executable, "-m", "pytest", *options, *files], cwd=checkout, env=env, check=False)
    if done.returncode not in {0, 1}:
        raise RuntimeError(f"pytest exited with {done.returncode}. Its output names the cause.")
    return reports.read(report_file)


def is_in(test: str, part: str) -> bool:
    file = test.partition("::")[0]
    return any(fnmatch(file, pattern) for pattern in PARTS[part])


def listed(release: str, part: str) -> list[str]:
    """Return the tests of a release that must fail."""
    tests = []
    for difference in DIFFERENCES.get(release, ()):
        tests += [test for test in difference["tests"] if is_in(test, part)]
    return tests


def find_surprises(results: Sequence[reports.Report], expected: Collection[str]) -> list[str]:
    """Describe each failure that is not expected, and each expected one that did not happen."""
    surprises = []
    unseen = set(expected)
    for report in results:
        if report.outcome not in {"passed", "failed"}:
            continue
        entries = {report.test, report.test.partition("[")[0]}.intersection(expected)
        unseen -= entries
        if report.outcome == "failed" and not entries:
            surprises.append(f"not listed: {report.message}")
        if report.outcome == "passed" and entries:
            surprises.append(f"listed, but it passes: {report.test}")
    surprises += [f"listed, but it did not run: {test}" for test in sorted(unseen)]
    if not {"passed", "finished"} <= {report.outcome for report in results}:
        surprises.append("no test has passed, or pytest has ended early")
    return surprises

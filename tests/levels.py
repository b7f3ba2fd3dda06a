"""The three levels of tests. A test's purpose decides its level.

Each test gets the marker of its level, so `-m` selects by level or by purpose.
"""

import os

import pytest
from suite import ROOT, plan

LEVELS = {
    "quick": "script/test",
    "ci": ".ci/run",
    "release": "DRILL=1 script/test",
}
"""The command that runs each level, with those above it."""

PURPOSES = {
    "main_job": ("quick", "creates tasks and sees them run, on real processes"),
    "promise": ("ci", "breaks a system under load and counts its runs"),
    "processes": ("ci", "starts, stops or kills real workers, beats, webs or apps"),
    "browser": ("ci", "drives Chromium"),
    "package": ("ci", "installs Punctual, or a client that is generated for it"),
    "privileges": ("ci", "runs with the least privileges"),
    "rabbitmq": ("ci", "needs RabbitMQ"),
    "kubernetes": ("ci", "applies the manifests to a real API server"),
    "service": ("ci", "fetches a real outside service, such as ntfy or an OpenID provider"),
    "large": ("ci", "checks the same rule as a quick test, with much more data"),
    "slow": ("ci", "checks a rare case that takes long, or tries all cases of a rule"),
    "previous_release": ("release", "runs the previous release's own tests against this code"),
    "campaign": ("release", "the other events under load, such as cut links, failovers and new passwords"),
    "matrix": ("release", "fetches other versions of the servers or of Celery"),
    "fuzzing": ("release", "sends random requests"),
    "compose": ("release", "needs Docker Compose"),
}
"""The level and the meaning of each marker. A test with several has the highest level, and one with none is quick."""

FIXTURES = {"chromium": "browser", "rabbitmq": "rabbitmq"}
"""The purpose that follows from a fixture."""

FOLDERS = {"acceptance/permissions": "privileges", "acceptance": "processes", "faults": "processes"}
"""The purpose of the tests in a folder that name none."""

ON_STACKS = {"main_job", "promise", "processes", "privileges"}
"""The purposes whose tests must not run at a low priority, nor beside more stacks than there are cores."""


def pytest_configure(config):
    for level, command in LEVELS.items():
        config.addinivalue_line("markers", f"{level}: a level, set automatically; `{command}` runs it")
    for purpose, (level, meaning) in PURPOSES.items():
        config.addinivalue_line("markers", f"{purpose}: {meaning} (level {level})")


def pytest_itemcollected(item):
    if not purposes(item):
        for folder, purpose in FOLDERS.items():
            if item.path.is_relative_to(ROOT / "tests" / folder):
                item.add_marker(purpose)
                break
    for fixture, purpose in FIXTURES.items():
        if fixture in item.fixturenames:
            item.add_marker(purpose)
    file = item.nodeid.partition("::")[0]
    if ON_STACKS.intersection(purposes(item)) and not plan.has_stacks(file):
        raise pytest.UsageError(f"{file} starts Punctual's processes. Add it to WITH_STACKS in tests/suite/plan.py.")
    level, _ = placement(item)
    item.add_marker(level)
    if level == "release" and "DRILL" not in os.environ:
        item.add_marker(pytest.mark.skip(reason="runs before a release: set DRILL=1"))


def purposes(item):
    return [purpose for purpose in PURPOSES if item.get_closest_marker(purpose)]


def placement(item):
    """Return the level of a test, and the purpose that decides it."""
    found = purposes(item)
    for level in reversed(LEVELS):
        for purpose in found:
            if PURPOSES[purpose][0] == level:
                return level, purpose
    return "quick", "unit and integration"

"""Every name that the last release's manual shows still exists, unless the changelog lists its removal."""

import os
import shutil
import subprocess
import sys
from collections import Counter

import pytest
import releases
from support.stores import ROOT, need

from drill import previous_release

pytestmark = pytest.mark.thorough

REMOVED = {
    "command punctual cluster": "`punctual cluster`",
    "command punctual cluster --json": "`punctual cluster`",
    "setting PUNCTUAL_SECRET_KEY": "`PUNCTUAL_SECRET_KEY`",
}
"""The names that were removed since the last release, each with its words in the changelog."""

# nothing connects to these servers
ENV = {
    "DATABASE_URL": "postgresql://127.0.0.1:1/none",
    "REDIS_URL": "redis://127.0.0.1:1",
    "BROKER_URL": "redis://127.0.0.1:1",
    "PUNCTUAL_SESSION_KEY": "s" * 40,
    "PUNCTUAL_ADMIN_KEY": "a" * 40,
}


def names_in(code, manual):
    argv = [sys.executable, "-P", releases.FOLDER / "documented_names.py", manual]
    env = ENV | {"PATH": os.environ["PATH"], "PYTHONPATH": str(code)}
    return set(subprocess.check_output(argv, cwd=code, env=env, text=True).splitlines())


@pytest.fixture(scope="module")
def release(tmp_path_factory):
    need("git, and the history of this repository", there=previous_release.is_there())
    return previous_release.extract(tmp_path_factory.mktemp("release") / "code")


@pytest.fixture(scope="module")
def released_names(release):
    return names_in(release, release)


def test_the_names_of_the_last_manual_still_exist(release, released_names):
    assert released_names - names_in(ROOT, release) == set(REMOVED)


def test_the_changelog_lists_each_removed_name():
    newest_section = (ROOT / "CHANGELOG.md").read_text().split("\n## ")[1]
    assert [name for name, words in REMOVED.items() if words not in newest_section] == []


def test_each_kind_of_name_is_found_in_the_manual(released_names):
    found = Counter(name.split()[0] for name in released_names)
    least = {"setting": 80, "variable": 25, "command": 380, "route": 60, "address": 20, "field": 250, "metric": 50}
    least |= {"Python": 90, "Celery": 8}
    assert {kind: found[kind] for kind in least if found[kind] < least[kind]} == {}


def test_renamed_names_are_missed(release, released_names, tmp_path):
    code = shutil.copytree(release, tmp_path / "code", ignore=shutil.ignore_patterns("tests", "docs"))
    renamed = {
        "PUNCTUAL_MAX_BODY": "setting PUNCTUAL_MAX_BODY",
        "--buckets": "command punctual system --buckets",
        "/unskip": "route POST /tasks/*/unskip",
        "lateness_ms": "field Run.lateness_ms",
        "punctual_slo_runs": next(name for name in released_names if name.startswith("metric punctual_slo_runs")),
        "delete_tasks": "Python name punctual.Client.delete_tasks",
    }
    for path in code.rglob("*.py"):
        text = path.read_text()
        for word in renamed:
            text = text.replace(word, f"{word}2")
        path.write_text(text)
    assert set(renamed.values()) <= released_names - names_in(code, release)

"""Pipelines that hide a failure, and programs that cannot start."""

import pytest

from app import settings
from app.obstacles import files
from app.tasks.warnings import script_warnings
from deploy.server import supervisor


@pytest.mark.parametrize("script", ["a|b", "a 'x' | b > \"y\"", "# it's\na |& b", 'x="$(a | b)"', "a || b | c"])
def test_a_pipeline_hides_failures_unless_it_has_pipefail(script):
    assert script_warnings.hide_failures(["sh", "-c", script])
    assert script_warnings.hide_failures(["nice", "/bin/bash", "-lc", script])
    assert not script_warnings.hide_failures(["bash", "-o", "pipefail", "-c", script])
    assert not script_warnings.hide_failures(["bash", "-c", f"set -euo pipefail; {script}"])
    assert not script_warnings.hide_failures(["grep", "-c", script])


@pytest.mark.parametrize(
    "script", ["a || b", "a 'x|y' \"|\" \\|", "a # | b", "a >| b", "case $x in a|b) c;; d|e) f;; esac", "a $((1|2))"]
)
def test_other_bars_are_no_pipeline(script):
    assert not script_warnings.hide_failures(["sh", "-c", script])


@pytest.mark.parametrize(
    ("arguments", "problem"),
    [
        ({"argv": ["sh"]}, None),
        ({"argv": ["./job"], "cwd": "bin"}, None),
        ({"argv": ["job"], "env": {"PATH": "bin"}}, None),
        ({"argv": ["./job"], "cwd": "{{task}}"}, None),
        ({"argv": ["job"], "cwd": "bin"}, "Program not found: job."),
        ({"argv": ["./bin"]}, "Program not executable: ./bin."),
        ({"argv": ["sh"], "cwd": "gone"}, "Directory not found: gone."),
        ({"argv": ["job --password hidden"]}, "The first item of argv is not an executable program."),
    ],
)
def test_a_file_is_missed_only_for_a_worker_of_the_same_server(tmp_path, monkeypatch, arguments, problem):
    (tmp_path / "bin").mkdir()
    (tmp_path / "bin/job").touch(0o755)
    monkeypatch.setitem(settings.start_environment(), supervisor.SERVER_VARIABLE, "test")
    worker = files.describe() | {"directory": str(tmp_path)}
    assert files.find_problem(arguments, worker) == problem
    assert files.find_problem(arguments, worker | {"server": "elsewhere"}) is None
    assert files.find_problem(arguments, {}) is None


@pytest.mark.parametrize(
    ("shell", "script", "warning"),
    [
        ("sh", "#!/bin/bash\ndf", "has no effect"),
        ("bash -o pipefail", "#!/bin/bash -e\ndf", "has no effect"),
        ("bash", "#!/bin/sh\ndf", None),
        ("/usr/bin/env bash -eu", "#!/usr/bin/env bash -eu # strict\ndf", None),
        ("bash -o pipefail", "ps ax | grep -iq cron", None),
        ("bash", "ps ax | grep -q cron", None),
        ("bash", "ps ax | sort | grep -q cron", "Only the last command"),
    ],
)
def test_a_script_is_warned_of_if_its_shell_changes_its_meaning(shell, script, warning):
    found = script_warnings.warnings([*shell.split(), "-c", script])
    assert [warning in each for each in found] == ([True] if warning else [])

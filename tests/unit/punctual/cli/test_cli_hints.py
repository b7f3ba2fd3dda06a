"""The command line leads a newcomer to the right command, and to the manual."""

import re
import shutil
import subprocess
import sys

import pytest
from click.testing import CliRunner

from deploy.server.locations import ROOT
from punctual.cli.__main__ import main


@pytest.mark.parametrize(
    ("typed", "meant"),
    [
        ("status", ["system", "tasks list"]),
        ("logs disk", ["runs output TASK", "runs list"]),
        ("start", ["server"]),
        ("run disk", ["tasks run TASK"]),
        ("task list", ["tasks"]),
        ("frobnicate", []),
    ],
)
def test_an_unknown_command_names_the_right_one(typed, meant):
    result = CliRunner().invoke(main, typed.split())
    assert result.exit_code == 2
    assert f"Error: No such command {typed.split()[0]!r}." in result.stderr
    assert re.findall("`punctual (.+?)`", result.stderr) == meant
    for command in meant:
        argv = [sys.executable, "-m", "punctual.cli", *command.split(), "--help"]
        assert subprocess.run(argv, cwd=ROOT, capture_output=True, check=False).returncode == 0


def test_an_unknown_command_does_not_disturb_completion():
    env = {"_PUNCTUAL_COMPLETE": "bash_complete", "COMP_WORDS": "punctual status ", "COMP_CWORD": "2"}
    result = CliRunner().invoke(main, env=env, prog_name="punctual")
    assert (result.exit_code, result.stderr) == (0, "")


def test_the_help_ends_with_the_folder_of_the_manual():
    assert CliRunner().invoke(main, ["--help"]).stdout.endswith(f"\n  {ROOT / 'docs'}\n")
    assert str(ROOT / "docs") not in (ROOT / "docs/reference/commands.md").read_text("utf-8")


def test_the_help_names_only_our_manual_and_never_wraps_its_folder(tmp_path):
    folder = tmp_path / ("a long name " * 10 + "end")
    shutil.copytree(ROOT / "punctual", folder / "punctual")
    (folder / "docs").mkdir()
    (folder / "docs/index.md").write_text("The manual of another project")
    argv = [sys.executable, "-m", "punctual.cli", "--help"]
    assert "Manual" not in subprocess.check_output(argv, cwd=folder, text=True)
    shutil.copytree(ROOT / "docs/reference", folder / "docs/reference")
    assert subprocess.check_output(argv, cwd=folder, text=True).endswith(f"\n  {folder / 'docs'}\n")

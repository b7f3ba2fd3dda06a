"""How messages name the command line. test_package.py and test_reload.py execute such lines."""

import sys
from pathlib import Path

import pytest
from support import refusals

from deploy.server import locations
from deploy.server.systemd import invocation, units

DATA = Path(".data")


def add_program(path):
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text('#!/bin/sh\nprintf "%s\\n" "$@" >>calls\n')
    path.chmod(0o755)


@pytest.fixture
def home(tmp_path, monkeypatch):
    """The current folder, with an installation that is not on the PATH."""
    add_program(tmp_path / "venv/bin/punctual")
    monkeypatch.setattr(sys, "executable", str(tmp_path / "venv/bin/python"))
    monkeypatch.setattr(locations, "IS_INSTALLED", True)
    monkeypatch.setattr(locations, "DATA", DATA)
    monkeypatch.setattr(units, "FOLDER", tmp_path)
    monkeypatch.setenv("PATH", str(tmp_path / "bin"))
    monkeypatch.chdir(tmp_path)
    return tmp_path


def test_only_the_present_shell_relies_on_its_path(home, monkeypatch):
    assert invocation.in_this_shell(DATA).line("reload") == "venv/bin/punctual reload"
    monkeypatch.setenv("PATH", str(home / "venv/bin"))
    assert invocation.in_this_shell(DATA).line("reload") == "punctual reload"
    assert invocation.in_any_shell(DATA).line("reload") == f"cd {home} && venv/bin/punctual reload"


def test_an_installation_without_a_script_beside_its_python_is_called_as_a_module(home):
    (home / "venv/bin/punctual").unlink()
    assert invocation.in_any_shell(DATA).program.endswith(" -P -m punctual.cli")


def test_only_the_service_needs_sudo_and_only_if_the_machine_has_it(home):
    service = units.Service(user="punctual", folder=home, data=home / DATA, keep=1)
    for path, text in units.render(service).items():
        path.write_text(text)
    assert invocation.in_any_shell(DATA).program == "venv/bin/punctual"
    add_program(home / "bin/sudo")
    assert invocation.in_any_shell(DATA).program == "sudo venv/bin/punctual"
    assert invocation.in_any_shell(Path("other")).program == "venv/bin/punctual"


def test_a_shell_reads_folders_with_special_characters_as_they_are(home, monkeypatch):
    folder = home / "the shop's $HOME"
    folder.mkdir()
    monkeypatch.chdir(folder)
    line = invocation.in_any_shell(Path("a;b")).line("reload")
    refusals.paste(f"`{line}`", {})
    assert (folder / "calls").read_text().splitlines() == ["reload", "--data", f"{folder}/a;b"]


@pytest.mark.parametrize("name", ["a`b", "a\nb", "a\udcfcb"], ids=["backtick", "line break", "no UTF-8"])
def test_a_path_that_no_message_can_show_is_left_out(home, name):
    assert invocation.in_any_shell(home / name).line("reload") == "punctual reload"

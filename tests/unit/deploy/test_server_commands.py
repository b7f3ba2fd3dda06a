"""The commands that run the server parse their own arguments, and work with the files of the Docker image."""

import argparse
import importlib
import re
import shutil
import subprocess
import sys

import pytest

from deploy import launcher
from deploy.server.locations import ROOT
from punctual.cli.__main__ import COMMANDS

BLANKS = ("", " ", "\t\n", "\N{NO-BREAK SPACE}", "\N{ZERO WIDTH SPACE}")


class Parsed(Exception):
    """Stops a command before it does anything, and carries its parser."""


def parser_of(name, monkeypatch):
    def stop(parser):
        raise Parsed(parser)

    with monkeypatch.context() as patch, pytest.raises(Parsed) as parsed:  # noqa: PT012
        patch.setattr(argparse.ArgumentParser, "parse_args", stop)
        patch.setattr(argparse.ArgumentParser, "parse_intermixed_args", stop)
        importlib.import_module(launcher.MODULES[name]).main()
    return parsed.value.args[0]


@pytest.mark.parametrize("name", sorted(launcher.MODULES.keys() & COMMANDS.keys()))
def test_every_server_command_rejects_every_blank_value(name, monkeypatch, capsys):
    parser = parser_of(name, monkeypatch)
    with_value = [each for each in parser._actions if each.nargs != 0]
    assert with_value
    for action in with_value:
        others = [each for each in with_value if each.required and each.nargs != "*" and each is not action]
        if not action.option_strings:  # an optional word before it would get the blank
            earlier = with_value[: with_value.index(action)]
            others += [each for each in earlier if each.nargs == "?" and not each.option_strings]
        required = [each.choices[0] if each.choices else "8" for each in others]
        for blank in BLANKS:
            with pytest.raises(SystemExit, match="2"):
                parser.parse_args([*required, *action.option_strings[:1], blank])
            assert f"argument {(action.option_strings or [action.dest])[0]}: " in capsys.readouterr().err


def test_buckets_runs_with_the_files_of_the_image(tmp_path):
    stage = (ROOT / "Dockerfile").read_text().partition("FROM processes")[0]
    for source, target in re.findall(r"^COPY (\w\S*) ([\w.]\S*)$", stage, re.MULTILINE):
        (tmp_path / target).mkdir(parents=True, exist_ok=True)
        if (ROOT / source).is_file():
            shutil.copy(ROOT / source, tmp_path / target)
        else:
            shutil.copytree(ROOT / source, tmp_path / target, dirs_exist_ok=True)
    command = [sys.executable, "-m", "punctual.cli", "buckets", "0"]
    result = subprocess.run(command, cwd=tmp_path, env={}, capture_output=True, text=True, check=False)
    assert "the number must be between 1 and 4096" in result.stderr


def test_buckets_without_a_database_names_both_ways_to_one(tmp_path):
    command = [sys.executable, "-m", "punctual.cli", "buckets", "8", "--data", tmp_path]
    result = subprocess.run(command, cwd=ROOT, env={}, capture_output=True, text=True, check=False)
    assert result.returncode == 2
    assert "with --data, or set DATABASE_URL" in result.stderr

"""The commands that run the server parse their own arguments, and work with the files of the Docker image."""

import importlib
import re
import shutil
import subprocess
import sys

import click
import pytest

from deploy import launcher
from deploy.server.locations import ROOT
from deploy.server.supervisor import StartError, command_line
from punctual.cli.__main__ import COMMANDS

BLANKS = ("", " ", "\t\n", "\N{NO-BREAK SPACE}", "\N{ZERO WIDTH SPACE}")


NAMES = sorted(launcher.MODULES.keys() & COMMANDS.keys())
REQUIRED = {"buckets": ["8"], "config": ["set"], "service": ["install"], "shards": ["status"], "machines": ["add"]}
REQUIRED |= {"join": ["web2.join"], "restore": ["a.dump"]}


def command_of(name):
    return importlib.import_module(launcher.MODULES[name]).main


def options_of(name):
    return [each.opts[0] for each in command_of(name).params if isinstance(each, click.Option) and not each.is_flag]


@pytest.fixture
def parse(monkeypatch, capsys):
    """Return a function that parses a command without running it. It returns the exit code and the errors."""

    def parse(name, *words):
        monkeypatch.setattr(sys, "argv", [name, *words])
        monkeypatch.setattr(command_of(name), "callback", lambda **_: 0)
        return command_of(name)(), capsys.readouterr().err

    return parse


@pytest.mark.parametrize("name", NAMES)
def test_every_server_command_rejects_every_blank_value(name, parse):
    required = REQUIRED.get(name, [])
    arguments = [each for each in command_of(name).params if isinstance(each, click.Argument)]
    starts = [[*required, flag] for flag in options_of(name)] + [required[:count] for count in range(len(arguments))]
    assert parse(name, *required) == (0, "")
    for start in starts:
        for blank in BLANKS:
            code, errors = parse(name, *start, blank)
            assert (code, "Must not be empty or blank" in errors) == (2, True), start


@pytest.mark.parametrize("name", NAMES)
def test_every_server_command_warns_once_of_a_repeated_option(name, parse):
    for flag in options_of(name):
        warning = f"warning: {flag} is given 2 times. Only its last value is used.\n"
        assert parse(name, *REQUIRED.get(name, []), flag, "8000", f"{flag}=8001") == (0, warning)


@pytest.mark.parametrize("name", NAMES)
def test_an_option_whose_variable_is_not_set_does_not_swallow_the_next_option(name, parse):
    for flag in options_of(name):
        code, errors = parse(name, *REQUIRED.get(name, []), flag, "--dry-run")
        assert (code, f"Option '{flag}' requires an argument" in errors) == (2, True)
    assert parse(name, *REQUIRED.get(name, []), "--data=-folder") == (0, "")


@pytest.mark.parametrize(
    "line",
    [
        "config PUNCTUAL_SMTP_URL=smtp://me:s3cr3t-word@mail",
        "config set PUNCTUAL_SESSION_KEY -s3cr3t-word",
        "config set --PUNCTUAL_SESSION_KEY=s3cr3t-word",
        "join web2.join password=s3cr3t-word",
    ],
)
def test_a_usage_error_does_not_repeat_a_secret(line, tmp_path):
    argv = [sys.executable, "-m", "punctual.cli", *line.split(), "--data", tmp_path]
    result = subprocess.run(argv, cwd=ROOT, env={}, capture_output=True, text=True, check=False)
    assert (result.returncode, "s3cr3t-word" in result.stdout + result.stderr) == (2, False)


@pytest.mark.parametrize(
    ("error", "ending"), [(StartError("no disk"), (1, "punctual: no disk\n")), (KeyboardInterrupt(), (130, ""))]
)
def test_an_error_or_ctrl_c_ends_a_command_without_a_traceback(error, ending, monkeypatch, capsys):
    @click.command(cls=command_line.Command)
    def main():
        assert click.get_current_context(silent=True) is None  # a forked worker would inherit it
        raise error

    monkeypatch.setattr(sys, "argv", ["main"])
    assert (main(), capsys.readouterr().err) == ending


@pytest.mark.parametrize("name", ["reload", "config"])
def test_a_short_command_does_not_load_the_client(name):
    program = f"import sys, {launcher.MODULES[name]}; print(*sys.modules)"
    assert "httpx" not in subprocess.check_output([sys.executable, "-c", program], cwd=ROOT, text=True).split()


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
    assert "0 is not in the range 1<=x<=4096" in result.stderr


def test_buckets_without_a_database_names_both_ways_to_one(tmp_path):
    command = [sys.executable, "-m", "punctual.cli", "buckets", "8", "--data", tmp_path]
    result = subprocess.run(command, cwd=ROOT, env={}, capture_output=True, text=True, check=False)
    assert result.returncode == 2
    assert "with --data, or set DATABASE_URL" in result.stderr

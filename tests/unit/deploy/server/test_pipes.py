"""Commands end quietly if the reader of their output is gone, as in `punctual doctor | head`."""

import os
import subprocess
import sys

import pytest

from deploy.server.locations import ROOT


def call_without_reader(*words, **env):
    reader, writer = os.pipe()
    os.close(reader)
    with os.fdopen(writer, "w") as pipe:
        argv = [sys.executable, "-m", *words]
        result = subprocess.run(argv, cwd=ROOT, env=env, stdout=pipe, stderr=subprocess.PIPE, text=True, check=False)
    return result.returncode, result.stderr


def test_the_doctor_still_reports_a_problem_by_its_exit_code(tmp_path):
    assert call_without_reader("punctual.cli", "doctor", "--data", tmp_path / "missing") == (1, "")


@pytest.mark.parametrize("env", [{}, {"PYTHONUNBUFFERED": "1"}], ids=["buffered", "unbuffered"])
def test_a_change_is_completed_and_the_exit_code_is_that_of_sigpipe(tmp_path, env):
    words = ("punctual.cli", "config", "--data", tmp_path)
    assert call_without_reader(*words, "set", "PUNCTUAL_SHELL=on", **env) == (141, "")
    assert call_without_reader(*words, "show", **env) == (141, "")
    assert "PUNCTUAL_SHELL" in subprocess.check_output([sys.executable, "-m", *words, "show"], cwd=ROOT, text=True)


@pytest.mark.parametrize("words", ["punctual.cli", "punctual.cli server", "deploy.backup", "deploy.restore"])
def test_the_help_ends_quietly(words):
    assert call_without_reader(*words.split(), "--help")[1] == ""

"""The programs of an attempt end with it, however the target has started them."""

import os
import resource
import subprocess
import sys
from pathlib import Path

import pytest
from support.stores import ROOT

from punctual.execution import program_marks


def is_unrestricted():
    limits = Path("/proc/self/limits")
    return limits.exists() and ["Max", "file", "locks", "unlimited", "unlimited", "locks"] in [
        line.split() for line in limits.read_text().splitlines()
    ]


# not `ARE_AVAILABLE`, because these tests must fail if it is wrong
pytestmark = pytest.mark.skipif(not is_unrestricted(), reason="needs the marks of Linux")


def test_marks_are_available_on_linux():
    assert program_marks.ARE_AVAILABLE
    assert resource.getrlimit(program_marks.RLIMIT_LOCKS)[1] == program_marks.UNLIMITED


def test_no_start_method_lets_a_program_outlive_its_attempt():
    env = os.environ | {"PYTHONPATH": os.pathsep.join(filter(None, [str(ROOT), os.getenv("PYTHONPATH")]))}
    argv = [sys.executable, "-P", ROOT / "tests/support/program_endings.py"]
    result = subprocess.run(argv, env=env, capture_output=True, text=True, check=False)
    assert result.stdout == "default: fork\n", result.stderr

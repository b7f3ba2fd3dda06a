"""The scripts of a clone after an upgrade of the system has replaced its Python."""

import os
import shutil
import subprocess
import sys

import pytest
from support.stores import ROOT


@pytest.fixture
def clone(tmp_path):
    """The scripts, and a virtual environment that looks complete."""
    for folder in ("script", "requirements"):
        shutil.copytree(ROOT / folder, tmp_path / folder)
    subprocess.run([sys.executable, "-m", "venv", "--without-pip", tmp_path / ".venv"], check=True)
    [packages] = tmp_path.glob(".venv/lib/*/site-packages")
    (packages / "celery.py").touch()
    (tmp_path / ".venv/installed").write_text(f"{tmp_path}\n{(ROOT / 'requirements/test.txt').read_text()}")
    return tmp_path


def call(clone, script):
    env = {"PATH": os.defpath, "PIP_NO_INDEX": "1"}
    return subprocess.run([clone / "script" / script], env=env, capture_output=True, text=True, check=False)


def upgrade_python(venv):
    [folder] = venv.glob("lib/python*")
    folder.rename(folder.with_name("python3.1"))


def remove_python(venv):
    (venv / "bin/python").unlink()
    (venv / "bin/python").symlink_to("/usr/bin/python3.1")


def test_an_intact_environment_is_accepted(clone):
    result = call(clone, "setup")
    assert (result.returncode, result.stderr) == (0, "")


@pytest.mark.parametrize("change", [upgrade_python, remove_python])
@pytest.mark.parametrize("script", ["server", "punctual", "backup", "docs"])
def test_one_line_names_the_cause_and_the_packages_stay(clone, script, change):
    change(clone / ".venv")
    result = call(clone, script)
    [line] = result.stderr.splitlines()
    assert result.returncode == 1
    assert "upgrade of Python" in line
    assert "run script/setup" in line
    assert list(clone.glob(".venv/lib/*/site-packages/celery.py"))

"""How missing programs are fetched. The package managers are scripts that record their arguments."""

import io
import os
import subprocess
import sys

import pytest

from deploy.server.stores import packages, postgres_tools
from deploy.server.supervisor import StartError

BOTH = [packages.postgresql(), packages.REDIS]
CREATES_POSTGRES = """
/bin/mkdir -p "$4/bin"
printf '#!/bin/sh\\necho "postgres (PostgreSQL) 98.1"' >"$4/bin/postgres"
/bin/chmod +x "$4/bin/postgres"
"""


@pytest.fixture(autouse=True)
def program(tmp_path, monkeypatch):
    """Return a function that adds a program to the empty PATH of an ordinary user, and returns its record."""
    monkeypatch.setenv("PATH", str(tmp_path))
    monkeypatch.setenv("PUNCTUAL_PROGRAMS", str(tmp_path / "programs"))
    monkeypatch.setattr(os, "geteuid", lambda: 1000)

    def add(name, script=""):
        (tmp_path / name).write_text(f'#!/bin/sh\necho "$@" >>"$0.calls"\n{script}')
        (tmp_path / name).chmod(0o755)
        return tmp_path / f"{name}.calls"

    return add


@pytest.mark.parametrize("name", ["micromamba", "mamba", "conda"])
def test_a_missing_version_is_fetched_once_from_conda_forge(program, tmp_path, capsys, name):
    conda, brew = program(name, CREATES_POSTGRES), program("brew")
    for _ in range(2):
        assert postgres_tools.get("postgres", 98) == tmp_path / "programs/postgresql-98/bin/postgres"
    [call] = conda.read_text().splitlines()
    assert call.endswith("--override-channels --channel conda-forge postgresql=98")
    assert "fetching postgresql=98 from conda-forge" in capsys.readouterr().err
    assert not brew.exists()


def test_an_incomplete_installation_is_not_used_and_the_next_manager_is_tried(program):
    program("conda", CREATES_POSTGRES + "exit 1")
    brew = program("brew")
    packages.install(BOTH)
    assert packages.private_programs("postgres") == []
    assert brew.read_text() == "install postgresql@17 redis\n"


@pytest.mark.parametrize(
    ("typed", "yes", "problem"),
    [("y\n", False, None), ("", True, None), (None, True, None), ("\n", False, "declined"), (None, False, "--yes")],
)
def test_sudo_is_used_only_with_consent(program, monkeypatch, typed, yes, problem):
    program("apt-get")
    sudo = program("sudo")
    terminal = io.StringIO(typed)
    terminal.isatty = lambda: typed is not None
    monkeypatch.setattr(sys, "stdin", terminal)
    if problem:
        with pytest.raises(StartError, match=problem):
            packages.install(BOTH, yes=yes)
        assert not sudo.exists()
    else:
        packages.install(BOTH, yes=yes)
        assert sudo.read_text().endswith(" postgresql redis-tools\n")
        assert sudo.read_text().startswith("--non-interactive") == (typed is None)


@pytest.mark.parametrize(("name", "marked"), [("postgresql", "manual postgresql-15\n"), ("redis-tools", "")])
def test_the_version_that_apt_chooses_is_kept_from_autoremove(program, tmp_path, name, marked):
    program("apt-get")
    program("dpkg-query", "echo 'postgresql-15 (>= 15.1), postgresql-common'")
    record = program("apt-mark")
    record.touch()
    script = packages.APT_SCRIPT.replace("/etc/", f"{tmp_path}/etc/")
    subprocess.run(["/bin/sh", "-ec", script, "sh", name], env={"PATH": f"{tmp_path}:{os.defpath}"}, check=True)
    assert record.read_text() == marked


def test_a_long_installation_reports_the_newest_line_of_its_own_output(program, tmp_path, monkeypatch):
    (tmp_path / "programs").mkdir()
    (tmp_path / "programs/install.log").write_text("an earlier installation\n")
    program("brew", 'echo "Pouring redis"; echo; until [ -e "$0.seen" ]; do /bin/sleep 0.01; done')
    reports = []

    def report(line):
        reports.append(line)
        if "Pouring" in line:
            (tmp_path / "brew.seen").touch()

    monkeypatch.setattr(packages, "_report", report)
    monkeypatch.setattr(packages, "PROGRESS_INTERVAL", 0.001)
    packages.install([packages.REDIS])
    assert {line.partition(" s  ")[2] for line in reports[1:]} == {"Pouring redis"}

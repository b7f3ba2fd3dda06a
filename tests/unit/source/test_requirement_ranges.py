"""The ranges of the requirements, which decide what pip keeps in an existing environment."""

import os
import re
import shutil
import subprocess
import sys
from importlib import metadata

import pytest
from packaging.utils import canonicalize_name
from support import installations
from support.stores import ROOT

import app

SERVER = installations.server_requirements()
PRIVATE_PARTS = re.findall(r"^([\w-]+).*# private parts$", (ROOT / "requirements/main.in").read_text(), re.MULTILINE)

PYTHON = """#!/bin/sh
case $2 in
  *platform*) echo "$PLATFORM" ;;
  venv) mkdir -p .venv/bin && cp "$0" .venv/bin/python ;;
esac
"""
"""A Python that installs nothing, and reports the platform in PLATFORM."""


@pytest.mark.parametrize("requirements", [SERVER, installations.client_requirements()], ids=["server", "client"])
def test_each_requirement_has_a_lower_bound(requirements):
    assert installations.lowest(requirements).keys() == {each.name for each in requirements}


def test_each_library_that_the_server_imports_is_a_requirement():
    folders = ("app", "beat", "deploy", "punctual", "web", "workers")
    source = "".join(path.read_text() for folder in folders for path in (ROOT / folder).rglob("*.py"))
    modules = set(re.findall(r"^(?:from|import) (\w+)[\w.]*(?: import |$)", source, re.MULTILINE))
    modules -= {*folders, *sys.stdlib_module_names}
    providers, required = metadata.packages_distributions(), {each.name for each in SERVER}
    assert "celery" in modules
    assert [module for module in modules if not required & set(map(canonicalize_name, providers[module]))] == []


@pytest.mark.parametrize("name", PRIVATE_PARTS)
def test_the_range_of_a_library_with_used_private_parts_ends_with_the_pinned_minor_version(name):
    [requirement] = [each for each in SERVER if each.name == name]
    pinned = re.search(rf"^{name}==(\d+)\.(\d+)", (ROOT / "requirements/main.txt").read_text(), re.MULTILINE)
    assert f"{pinned[1]}.{int(pinned[2]) + 1}" not in requirement.specifier


def test_the_lowest_tzdata_has_the_time_zones_that_the_server_requires():
    year, number = installations.lowest(SERVER)["tzdata"].split(".")
    assert f"{year}{chr(ord('a') + int(number) - 1)}" == app.TZDATA


@pytest.mark.parametrize(
    ("platform", "file"), [("Darwin x86_64", "intel-mac"), ("Darwin arm64", "main"), ("Linux x86_64", "main")]
)
def test_the_setup_chooses_the_version_of_cryptography_that_has_a_wheel(tmp_path, platform, file):
    for folder in ("script", "requirements"):
        shutil.copytree(ROOT / folder, tmp_path / folder)
    (tmp_path / "python").write_text(PYTHON)
    (tmp_path / "python").chmod(0o755)
    env = {"PATH": os.defpath, "PUNCTUAL_PYTHON": str(tmp_path / "python"), "SETUP_LOCKED": "1", "PLATFORM": platform}
    subprocess.run([tmp_path / "script/setup"], env=env, check=True, capture_output=True)
    expected = blocks(ROOT / "requirements/main.txt") | blocks(ROOT / f"requirements/{file}.txt")
    assert blocks(tmp_path / ".venv/pins.txt") == expected
    assert (tmp_path / ".venv/pins.txt").read_text().count("\ncryptography==") == 1


def blocks(path):
    return dict(re.findall(r"^([\w.-]+)==(.*(?:\n +--hash.*)*)", path.read_text(), re.MULTILINE))

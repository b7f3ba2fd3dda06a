"""A reader installs the server with uv, and follows the guides in a project whose libraries conflict with it."""

import os
import re
import shutil
import sqlite3
import subprocess
import sys
from contextlib import closing

import pytest
from dotenv import dotenv_values
from manual import machine
from support import installations, loopback
from support.stores import ROOT, fetched, need

import punctual
from drill import programs
from punctual.errors import Rejected

pytestmark = [pytest.mark.package, pytest.mark.timeout(900)]

DATABASE = """
from sqlalchemy import create_engine
from sqlalchemy.orm import sessionmaker

SessionLocal = sessionmaker(create_engine("sqlite:///shop.db"))
"""


@pytest.fixture
def repository(tmp_path):
    """A repository with the present files, including those that are not committed."""
    git = ["git", "-c", "user.name=test", "-c", "user.email=test@example.com", "--git-dir", tmp_path / "punctual.git"]
    subprocess.run([*git, "init", "--quiet", "--bare"], check=True)
    for words in (["add", "--all"], ["commit", "--quiet", "--message", "Copy"]):
        subprocess.run([*git, "--work-tree", ROOT, *words], cwd=ROOT, check=True)
    return f"file://localhost{tmp_path}/punctual.git"


@pytest.fixture
def reader(repository, tmp_path):
    """A reader who has uv and a project, but no Punctual."""
    need("curl", there=shutil.which("curl"))
    uv = fetched(programs.pypi, "uv", "uv") / "uv"
    installations.create(tmp_path / "pins")
    with machine.reader(tmp_path) as person:
        commands = person.folder / ".bin"
        for name in machine.PROGRAMS:
            (commands / name).unlink()
        del person.env["PYTHONPATH"]
        person.env |= {
            "PATH": f"{commands}{os.pathsep}{os.defpath}{os.pathsep}{os.environ['PATH']}",
            "CLONE_URL": repository,
            "UV_TOOL_DIR": str(person.folder / ".tools"),
            "UV_TOOL_BIN_DIR": str(commands),
            "UV_PYTHON_DOWNLOADS": "never",
            "SSL_CERT_FILE": os.environ.get("SSL_CERT_FILE", "/etc/ssl/certs/ca-certificates.crt"),
        }
        (commands / "uv").write_text(
            f'#!/bin/sh\n[ "$1" != tool ] || export UV_PYTHON={sys.executable} UV_CONSTRAINT={tmp_path}/pins/pins.txt\n'
            f'exec env -u {loopback.REPORT} {uv} "$@"\n'
        )
        (commands / "uv").chmod(0o755)
        person.output_of(f"uv venv --python {sys.executable} && uv pip install fastapi uvicorn 'sqlalchemy==1.4.*'")
        (person.folder / "app").mkdir()
        (person.folder / "app/__init__.py").touch()
        (person.folder / "app/database.py").write_text(DATABASE)
        yield person


def test_the_guides_work_in_a_project_with_a_package_app_and_an_old_sqlalchemy(reader):
    fastapi, own_python = ((ROOT / f"docs/guides/{name}.md").read_text() for name in ("fastapi", "own-python"))
    without_client, heading, with_client = fastapi.partition("\n## Schedule a job from a route\n")
    with closing(sqlite3.connect(reader.folder / "shop.db", isolation_level=None)) as database:
        database.executescript("CREATE TABLE carts (idle_days); INSERT INTO carts VALUES (1), (31), (90)")
        packages = reader.output_of("uv pip freeze")
        reader.follow(without_client)
        assert database.execute("SELECT * FROM carts").fetchall() == [(1,)]
    assert reader.output_of("uv pip freeze") == packages
    assert "sqlalchemy==1.4." in packages

    reader.follow(heading + with_client)
    assert_an_editor_cannot_reach_the_data_folder(reader)
    with punctual.Client(*access(reader)) as admin:
        for task in list(admin.tasks()):  # the next guide replaces their module
            admin.delete_task(task["id"])
    reader.follow(own_python)
    reader.type("punctual apply tasks.yaml --owner shop", "1 created, 0 updated, 0 unchanged\n…")
    reader.type("punctual tasks run weekly --follow", "Exporting us\n…")
    reader.type("punctual tasks run dated --follow", "Exporting us-2…\n…")
    assert reader.compared > len(re.findall(r"^\$ punctual", fastapi + own_python, re.MULTILINE))


def access(reader):
    values = dotenv_values(reader.folder / ".data/client.env")
    return values["PUNCTUAL_URL"], values["PUNCTUAL_KEY"]


def assert_an_editor_cannot_reach_the_data_folder(reader):
    with punctual.Client(*access(reader)) as admin:
        key = admin.post("/keys", {"name": "site", "role": "editor"}, is_repeatable=False)["key"]
    with (reader.folder / "app/jobs.py").open("a") as jobs:
        jobs.write("\nimport os\nfrom os import system\nfrom shutil import copy\n")
    command = "cp .data/client.env stolen"

    with punctual.Client(access(reader)[0], key) as editor:

        def run(target, *args):
            task = editor.post("/tasks", {"target": target, "args": args, "schedule": {"type": "manual"}})
            return editor.wait_for_run(editor.run_task(task["id"])["id"])

        for target, *args in (
            ("shell.run", ["sh", "-c", command]),
            ("shop/os:system", command),
            ("shop/app.jobs:os.system", command),
            ("shop/manage.py:shell", "-c", f"import os; os.system({command!r})"),
        ):
            with pytest.raises(Rejected, match="Unknown target"):
                run(target, *args)
        assert run("shop/app.jobs:system", command)["error"]["type"] == "NotAllowed"
        assert run("shop/app.jobs:copy", ".data/client.env", "stolen")["error"]["type"] == "NotAllowed"
        text = "{{task}} {{secret.KEY}}"
        assert list(editor.output(run("shop/app.jobs:remind", text)["id"])) == [f"Reminder: {text}"]
    assert not (reader.folder / "stolen").exists()

"""The embedded servers in a folder with the user's files and servers, and below a private home."""

import os
import subprocess

import psycopg
import pytest
from support.stores import poll

from deploy.server.stores import embedded_stores, postgres_tools
from deploy.server.stores.postgres_account import Account, Command


@pytest.fixture
def home(monkeypatch):
    """A folder that only its owner may enter, and an environment without URLs of databases."""
    for name in embedded_stores.SERVERS:
        monkeypatch.delenv(name, raising=False)
    with embedded_stores.temporary_folder() as folder:
        (folder / "home").mkdir(mode=0o700)
        yield folder / "home"


@pytest.mark.slow
def test_the_database_runs_below_a_private_home_and_changes_nothing_of_the_user(home):
    mine = [home / name for name in ("postgresql.new/notes", "redis_password.new", "logs/app.log", ".gitignore")]
    for path in mine:
        path.parent.mkdir(exist_ok=True)
        path.write_text("mine")
    for statement in ("CREATE TABLE kept ()", "SELECT FROM kept"):
        with (
            embedded_stores.stores(home, scratch=True) as urls,
            psycopg.connect(urls["DATABASE_URL"].replace("+psycopg", "")) as connection,
        ):
            connection.execute(statement)
    assert home.stat().st_mode & 0o777 == 0o700
    assert {path.read_text() for path in mine} == {"mine"}


def test_a_redis_of_the_user_that_works_in_the_data_folder_is_not_stopped(home):
    argv = [embedded_stores.redis_server(), "--port", "0", "--unixsocket", "socket", "--save", ""]
    with subprocess.Popen(argv, cwd=home, stdout=subprocess.DEVNULL) as mine:
        try:
            poll((home / "socket").exists)
            with embedded_stores.stores(home, servers=()):
                assert mine.poll() is None
        finally:
            mine.kill()


@pytest.fixture
def private_program(home):
    """A program below the home of root. It prints the files that it can read."""
    if os.geteuid() != 0:
        pytest.skip("only root runs PostgreSQL as another account")
    (home / "notes").write_text("private")
    program = home / "programs/bin/postgres"
    program.parent.mkdir(parents=True)
    program.write_text(f'#!/bin/sh\necho "postgres (PostgreSQL) 98.1"; id -u; cat {home}/notes; true\n')
    for path in (program, *program.parents[:2]):
        path.chmod(0o755)
    return program


def test_a_program_below_a_private_home_runs_without_access_to_the_other_files(home, private_program):
    if not Command(argv=["unshare", "--mount", "true"]).succeeds():
        pytest.skip("this container forbids mount namespaces")
    account = Account.of(home / "postgresql")
    output = account.command(private_program, []).run(home, {"PATH": os.defpath}).stdout
    assert output.splitlines()[1:] == [str(account.uid)]
    assert (home.stat().st_mode & 0o777, (home / "notes").exists()) == (0o700, True)


def test_a_program_that_the_account_cannot_run_is_not_chosen(home, private_program, monkeypatch):
    private_program.chmod(0o700)
    monkeypatch.setenv("PATH", str(private_program.parent), prepend=os.pathsep)
    assert 98 in postgres_tools.installed("postgres")
    assert 98 not in postgres_tools.installed("postgres", Account.of(home / "postgresql").can_run)

"""A streaming replica of the tests' PostgreSQL, created by pg_basebackup, whose replay can be paused."""

import os
import pwd
import subprocess
from contextlib import closing, contextmanager
from pathlib import Path

import psycopg
from sqlalchemy import make_url

from deploy.server import supervisor
from deploy.server.stores import embedded_postgres, embedded_stores, postgres_tools
from deploy.server.supervisor import StartError
from support.stores import GIVEN, need, poll


def plain(url):
    return make_url(url).set(drivername="postgresql").render_as_string(hide_password=False)


@contextmanager
def replica():
    """Start a replica of the given server and yield the URL of its database `postgres`."""
    with closing(psycopg.connect(plain(GIVEN["DATABASE_URL"]))) as server:
        version = server.info.server_version // 10_000
        row = server.execute("SELECT rolreplication FROM pg_roles WHERE rolname = current_user").fetchone()
    need("a PostgreSQL that lets its user replicate", there=row == (True,))
    try:
        backup, program = (postgres_tools.find(name, version) for name in ("pg_basebackup", "postgres"))
    except StartError as exc:
        need(str(exc), there=False)
    need(f"the programs of PostgreSQL {version}", there=str(version) in _version(program))
    with embedded_stores.temporary_folder() as data:
        folder = data / embedded_postgres.FOLDER
        server_url = make_url(plain(GIVEN["DATABASE_URL"])).set(database=None).render_as_string(hide_password=False)
        argv = [backup, f"--dbname={server_url}", f"--pgdata={folder}", "--write-recovery-conf", "--checkpoint=fast"]
        result = subprocess.run(argv, capture_output=True, text=True, check=False)
        need(f"a PostgreSQL that can be replicated: {result.stderr}", there=result.returncode == 0)
        (folder / "postgresql.conf").touch()  # Debian stores these files elsewhere
        (folder / "pg_hba.conf").write_text("local all all trust\n")
        for path in folder.glob(".s.PGSQL*"):  # the embedded server's socket is in its data folder
            path.unlink()
        if os.geteuid() == 0:
            give(folder, GIVEN["DATABASE_URL"])
        account = embedded_postgres.Account.of(folder)
        server = embedded_postgres._program(folder, program.parent, account, folder, embedded_postgres.SCRATCH_SETTINGS)
        process = supervisor.SupervisedProcess(server, supervisor.print_event)
        url = make_url(embedded_postgres._url(folder)).set(database="postgres").render_as_string()
        try:
            process.start()
            poll(lambda: answers(url), within=30)
            yield url
        finally:
            supervisor.stop([process])


def _version(program):
    return subprocess.run([program, "--version"], capture_output=True, text=True, check=True).stdout


def give(folder, url):
    """Give the folder to the account that PostgreSQL runs as, because it must not run as root."""
    sockets = make_url(url).query.get("host", "")
    named = Path(sockets).stat() if sockets.startswith("/") else None
    uid, gid = (named.st_uid, named.st_gid) if named and named.st_uid else pwd.getpwnam("nobody")[2:4]
    for path in (folder, *folder.rglob("*")):
        os.chown(path, uid, gid, follow_symlinks=False)


def answers(url):
    try:
        with closing(psycopg.connect(plain(url), connect_timeout=3)):
            return True
    except psycopg.OperationalError:
        return False


@contextmanager
def held_back(url):
    """Pause the replay of the replica at this URL."""
    with closing(psycopg.connect(plain(url), autocommit=True)) as server:
        server.execute("SELECT pg_wal_replay_pause()")
        poll(lambda: server.execute("SELECT pg_get_wal_replay_pause_state()").fetchone() == ("paused",))
        try:
            yield
        finally:
            server.execute("SELECT pg_wal_replay_resume()")

"""A PostgreSQL with failover: a primary, and a synchronous standby.

This module does a cluster manager's work: it promotes the standby, and creates a new standby from the lost server.
"""

import os
import shutil
import subprocess
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import psycopg
from sqlalchemy import make_url

from deploy.server.stores import embedded_postgres
from deploy.server.supervisor import StartError
from drill import servers

DETECTION_SECONDS = 2.0
"""Seconds after which a cluster manager considers the primary dead."""

COUNT_SYNCHRONOUS_REPLICAS = "SELECT count(*) FROM pg_stat_replication WHERE sync_state IN ('sync', 'quorum')"


@dataclass(kw_only=True)
class Node:
    """One of the two servers."""

    home: Path
    server: embedded_postgres.Server
    store: servers.Store

    @property
    def url(self) -> str:
        """Return the URL of this server only."""
        return make_url(self.server.url).set(database=servers.DATABASE).render_as_string(hide_password=False)

    def execute(self, *statements: str) -> Any:
        """Execute the statements and return the result of the last one."""
        admin = make_url(self.server.url).set(drivername="postgresql").render_as_string(hide_password=False)
        with psycopg.connect(admin, autocommit=True, connect_timeout=3) as connection:
            for statement in statements:
                answer = connection.execute(statement.encode())
            row = answer.fetchone() if answer.description else None
        return row[0] if row else None

    def leads(self) -> bool:
        with suppress(psycopg.OperationalError):
            return not self.execute("SELECT pg_is_in_recovery()")
        return False


@dataclass(kw_only=True)
class Pair:
    """The two servers."""

    nodes: list[Node]

    @property
    def url(self) -> str:
        """Return a URL with both servers. Clients connect to the one that accepts writes."""
        sockets = [str(make_url(node.server.url).query["host"]) for node in self.nodes]
        ports = ",".join(str(embedded_postgres.PORT) for _ in sockets)
        url_ = make_url(self.nodes[0].url).set(query={"host": ",".join(sockets), "port": ports})
        return url_.render_as_string(hide_password=False)

    def primary(self) -> Node:
        return next(node for node in self.nodes if node.leads())

    @contextmanager
    def failing_over(self) -> Iterator[None]:
        """Kill the primary and promote the standby. Yield when it accepts writes."""
        lost = self.primary()
        standby = next(node for node in self.nodes if node is not lost)
        if not self.is_whole():
            self._follow(standby, lost)
        lost.store.kill()
        time.sleep(DETECTION_SECONDS)
        # without a standby it must not wait for one
        standby.execute("SELECT pg_promote()")
        servers.poll(standby.leads, within=30, description="the promotion of the standby")
        standby.execute("ALTER SYSTEM SET synchronous_standby_names = ''", "SELECT pg_reload_conf()")
        yield

    def is_whole(self) -> bool:
        with suppress(psycopg.OperationalError, StopIteration):
            return bool(self.primary().execute(COUNT_SYNCHRONOUS_REPLICAS) == 1)
        return False

    def _follow(self, lost: Node, primary: Node) -> None:
        """Create a new standby of the other server in place of the lost one."""
        lost.store.kill()
        copy(primary, lost.home)
        lost.store.start()
        self.synchronise(primary)

    def synchronise(self, primary: Node) -> None:
        """Let each commit wait for the standby."""
        primary.execute("ALTER SYSTEM SET synchronous_standby_names = '*'", "SELECT pg_reload_conf()")
        servers.poll(self.is_whole, within=60, description="a standby that has every commit")


@contextmanager
def running(folder: Path) -> Iterator[Pair]:
    with ExitStack() as exit_stack:
        first = exit_stack.enter_context(running_node(folder / "primary"))
        servers.make_database(first.server)
        copy(first, folder / "standby")
        second = exit_stack.enter_context(running_node(folder / "standby"))
        pair = Pair(nodes=[first, second])
        pair.synchronise(first)
        yield pair


@contextmanager
def running_node(home: Path) -> Iterator[Node]:
    home.mkdir(exist_ok=True)
    with embedded_postgres.prepare(home) as server:
        store = servers.crashable_database(server)
        with servers.running(store):
            yield Node(home=home, server=server, store=store)


def copy(primary: Node, home: Path) -> None:
    """Copy the primary's data to a new standby."""
    new_folder = home / embedded_postgres.FOLDER
    shutil.rmtree(new_folder, ignore_errors=True)
    home.mkdir(exist_ok=True)
    program = Path(primary.server.program.argv[0]).with_name("pg_basebackup")
    source = make_url(primary.server.url).set(drivername="postgresql", database=None)
    result = subprocess.run(
        [
            str(program),
            f"--dbname={source.render_as_string(hide_password=False)}",
            f"--pgdata={new_folder}",
            "--write-recovery-conf",
            "--checkpoint=fast",
        ],
        check=False,
        capture_output=True,
        text=True,
    )
    if result.returncode:
        raise StartError(f"cannot create the standby: {result.stderr.strip()}")
    owner = (primary.home / embedded_postgres.FOLDER).stat()
    for path in (new_folder, *new_folder.rglob("*")):
        if path.name.startswith(".s.PGSQL"):  # the primary's socket is in its data folder
            path.unlink()
        elif os.geteuid() == 0:
            os.chown(path, owner.st_uid, owner.st_gid, follow_symlinks=False)

"""PgBouncer in front of a database, with its default settings."""

import os
import pwd
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from sqlalchemy import make_url
from support.ports import free_port

from deploy.server import supervisor
from drill import programs, servers

SETTINGS = """\
[databases]
* = host={host} port={server_port}
[pgbouncer]
listen_addr = 127.0.0.1
listen_port = {port}
unix_socket_dir =
auth_type = scram-sha-256
auth_file = users
pool_mode = {mode}
default_pool_size = {size}
"""
POOL_SIZES = {"transaction": 20, "session": 60}


def program(suite: str | None = None) -> Path:
    """Return the PgBouncer of a Debian suite, or of this machine's. May raise StartError."""
    return programs.debian("pgbouncer", suite) / "usr/sbin/pgbouncer"


@contextmanager
def running(
    folder: Path, database_url: str, mode: str, suite: str | None = None
) -> Iterator[tuple[servers.Store, str]]:
    """Run it. Also yield the URL through it."""
    url, port, home = make_url(database_url), free_port(), folder / "pgbouncer"
    home.mkdir()
    server = {"host": url.host or url.query["host"], "server_port": url.port or url.query.get("port", 5432)}
    password = url.password or "secret"
    (home / "pgbouncer.ini").write_text(SETTINGS.format(port=port, mode=mode, size=POOL_SIZES[mode], **server))
    (home / "users").write_text(f'"{url.username}" "{password}"\n')
    nobody = pwd.getpwnam("nobody") if os.geteuid() == 0 else None  # it refuses to run as root
    command = supervisor.Program(
        name="PgBouncer",
        argv=[str(program(suite)), "pgbouncer.ini"],
        cwd=home,
        env={supervisor.DATA_VARIABLE: str(folder)},
        log=folder / "pgbouncer.log",
        user=nobody.pw_uid if nobody else None,
        group=nobody.pw_gid if nobody else None,
    )
    store = servers.Store(command, lambda: servers.is_listening(port))
    with servers.running(store):
        yield (
            store,
            url.set(host="127.0.0.1", port=port, password=password, query={}).render_as_string(hide_password=False),
        )

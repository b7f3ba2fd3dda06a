"""The two ports on which a running server accepts its machines. They stay closed until it has one."""

import errno
import math
import os
import socket
from collections.abc import Callable, Collection
from contextlib import ExitStack
from pathlib import Path
from urllib.parse import urlsplit

from app.db import keepalives
from deploy import launcher
from deploy.server import supervisor
from deploy.server.folder import data_folder, machine_names
from deploy.server.folder.configuration import Sources
from deploy.server.joining import logins, register
from deploy.server.joining.register import ALL_ADDRESSES, Register
from deploy.server.stores import embedded_postgres, embedded_stores
from deploy.server.supervisor import StartError, SupervisedProcess, data_files

MACHINES_PER_STEP = 10
"""PostgreSQL gets connections for this many machines at a time, because more connections need a restart."""

CERTIFICATE = "punctual-server.pem"
RULES = "punctual_hba.conf"

MACHINE_RULE = f"hostssl {embedded_postgres.DATABASE} +{logins.GROUP} all scram-sha-256\n"

INSTEAD = (
    "Give each further worker the URLs of your databases and your broker, and start it with `punctual worker -Q NAME`."
    ' See "Queues and routing" in the manual'
)


def check_stores(external: Collection[str], *, has_shards: bool) -> None:
    """Raise StartError unless machines can join a server. `external` are its settings that name no embedded server."""
    if external:
        raise StartError(
            f"machines can join only the embedded PostgreSQL and Redis, but this server has {' and '.join(external)}."
            f" {INSTEAD}"
        )
    if has_shards:
        raise StartError(
            f"machines cannot join a server with shards. Move the shards to your own PostgreSQL. {INSTEAD}"
        )


def listen(addresses: list[str], port: int, stack: ExitStack) -> list[socket.socket]:
    """Open a port until the stack closes. May raise StartError."""
    listeners = []
    for address in addresses:
        is_dual = address == ALL_ADDRESSES and socket.has_dualstack_ipv6()
        family = socket.AF_INET6 if is_dual or ":" in address else socket.AF_INET
        try:
            listener = socket.create_server((address.strip(ALL_ADDRESSES), port), family=family, dualstack_ipv6=is_dual)
        except OSError as exc:
            if exc.errno == errno.EADDRNOTAVAIL:
                remedy = f"Give this server the address {address}, or correct PUNCTUAL_MACHINES_LISTEN"
                raise StartError(f"no interface has the listening address. {remedy}") from None
            raise StartError(f"cannot open port {port}: {os.strerror(exc.errno or 0)}. Free that port") from None
        listeners.append(stack.enter_context(listener))
    return listeners


def _drop_dead_peers(listener: socket.socket) -> None:
    """End the connections of a silent machine when PostgreSQL does. Accepted sockets inherit the options."""
    listener.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
    values = keepalives.PROBES | keepalives.SEND_TIMEOUT
    for option, name in (
        ("TCP_KEEPIDLE", "tcp_keepalives_idle"),
        ("TCP_KEEPINTVL", "tcp_keepalives_interval"),
        ("TCP_KEEPCNT", "tcp_keepalives_count"),
        ("TCP_USER_TIMEOUT", "tcp_user_timeout"),
    ):
        if hasattr(socket, option):  # macOS lacks some
            listener.setsockopt(socket.IPPROTO_TCP, getattr(socket, option), int(values[name]))


class Ports:
    """Applies the register to the running databases.

    Only a server does that, after its migration. So no machine can connect during a backup, a restore or an upgrade.
    """

    def __init__(self, sources: Sources, stores: embedded_stores.Stores) -> None:
        self.sources = sources
        self.data = sources.data
        self.stores = stores
        self.urls = sources.embedded_urls
        self.listening: list[str] = []
        """The addresses of the relay."""
        self.database_settings: dict[str, str] = {}
        self.relay = ExitStack()
        self.has_relay = False
        self.certified: tuple[str, set[str]] | None = None
        """The authority and the addresses of the present certificate."""

    def admit(self, report: Callable[[str], None]) -> None:
        """Let exactly the registered machines connect. May raise StartError or OSError."""
        machines = register.read(self.data)
        if machines is None or not machines.passwords:
            self.revoke()
            return
        external = [name for name in embedded_stores.SERVERS if name not in self.urls]
        check_stores(external, has_shards="PUNCTUAL_SHARD_URLS" in self.urls)
        # read again, because a setting that is saved but not yet in use must not leave the ports open to all
        chosen = self.sources.read().settings.PUNCTUAL_MACHINES_LISTEN
        listening = register.listening_addresses(machines.addresses, chosen)
        logins.update_database(self.urls["DATABASE_URL"], machines.passwords)
        self._renew_certificate(machines)
        self._open_database(machines, listening, report)  # first, because machines can work without Redis
        logins.update_redis(self.data, machines.passwords)
        if not self.has_relay or listening != self.listening:
            self._start_relay(machines, listening)

    def revoke(self) -> None:
        """End the access of the machines that are no longer registered. May raise StartError or OSError."""
        machines = register.read(self.data)
        passwords = machines.passwords if machines else {}
        if "DATABASE_URL" in self.urls:
            logins.update_database(self.urls["DATABASE_URL"], passwords)
        if self.has_relay:
            logins.update_redis(self.data, passwords)
        if not passwords:
            self.close()

    def close(self) -> None:
        """Close the port of Redis. That of PostgreSQL stays open until its next start."""
        self.has_relay = False
        self.relay.close()

    @property
    def _postgres(self) -> embedded_postgres.Running:
        assert self.stores.postgres is not None
        return self.stores.postgres

    def _renew_certificate(self, machines: Register) -> None:
        from deploy.server.joining import certificates  # noqa: PLC0415 - other servers do not need its 15 MB

        if self.certified == (machines.authority, set(machines.addresses)):
            return
        certificate = certificates.issue(machines.authority, machines.authority_key, machines.addresses)
        for folder in (self._postgres.folder, self.data / data_folder.REDIS):
            data_files.write_for_owner(folder / CERTIFICATE, certificate)
        self._postgres.reload()
        self.close()  # the relay reads it only at its start
        self.certified = (machines.authority, set(machines.addresses))

    def _open_database(self, machines: Register, listening: list[str], report: Callable[[str], None]) -> None:
        wanted = self._database_settings(machines, listening)
        if wanted == self.database_settings:
            return
        has_port = wanted["port"] == self.database_settings.get("port")
        with ExitStack() as stack:  # tried first, because a failure should not cost a restart
            listen(listening, 0 if has_port else machines.database_port, stack)
        _write_rules(self._postgres.folder)
        report("Restarting PostgreSQL for the machines. That takes a few seconds, and running jobs continue.")
        self._postgres.restart(wanted)
        self.database_settings = wanted

    def _database_settings(self, machines: Register, listening: list[str]) -> dict[str, str]:
        room = math.ceil(len(machines.passwords) / MACHINES_PER_STEP) * MACHINES_PER_STEP
        needed = int(embedded_postgres.SETTINGS["max_connections"]) + room * logins.MAX_CONNECTIONS
        present = int(self.database_settings.get("max_connections", 0))
        return {
            "listen_addresses": ",".join(listening),
            "port": str(machines.database_port),
            "ssl": "on",
            "ssl_cert_file": CERTIFICATE,
            "ssl_key_file": CERTIFICATE,
            "hba_file": str(self._postgres.path / RULES),
            "authentication_timeout": "10s",
            "max_connections": str(max(needed, present)),  # a removal restarts nothing
        }

    def _start_relay(self, machines: Register, listening: list[str]) -> None:
        self.close()  # a failed start may have left sockets
        folder = self.data / data_folder.REDIS
        listeners = listen(listening, machines.redis_port, self.relay)
        for listener in listeners:
            _drop_dead_peers(listener)
        descriptors = [listener.fileno() for listener in listeners]
        arguments = [
            folder / CERTIFICATE,
            urlsplit(self.urls["REDIS_URL"]).port,
            machine_names.LOGIN_PREFIX,
            *descriptors,
        ]
        env = {name: value for name, value in os.environ.items() if name.startswith(("PYTHON", "LD_"))}
        env[supervisor.DATA_VARIABLE] = str(self.data)
        env[supervisor.SERVER_VARIABLE] = os.environ.get(supervisor.SERVER_VARIABLE, "")
        program = supervisor.Program(
            name="the relay for Redis",
            argv=[*launcher.argv("relay-redis"), *map(str, arguments)],
            cwd=folder,
            env=env,
            log=self.data / "redis.log",
            descriptors=descriptors,
        )
        process = SupervisedProcess(program, supervisor.print_event)
        self.relay.callback(supervisor.stop, [process])
        process.start()
        self.has_relay = True
        self.listening = listening


def _write_rules(folder: Path) -> None:
    """Keep only the rules for the socket, because PostgreSQL's own file trusts every connection over loopback."""
    lines = (folder / "pg_hba.conf").read_text(encoding="utf-8", errors="replace").splitlines()
    local = [f"{line}\n" for line in lines if line.split()[:1] == ["local"]]
    data_files.write_for_owner(folder / RULES, "".join([*local, MACHINE_RULE]))

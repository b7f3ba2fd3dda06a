"""Servers for the drill that can be killed, stopped, paused, and restarted on the same port and data.

They are never the machine's own: each one was started here, on a free port and in a separate folder.
"""

import os
import shutil
import signal
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass, replace
from pathlib import Path

import amqp
import redis
from redis.backoff import NoBackoff
from redis.retry import Retry
from sqlalchemy import make_url
from support.ports import free_port

from deploy.server import supervisor
from deploy.server.stores import embedded_postgres, embedded_stores
from deploy.server.supervisor import Program

RABBITMQ = Path("/usr/lib/rabbitmq/bin/rabbitmq-server")
"""Debian's script, without the wrapper that changes the user."""

START_WITHIN = 90.0
DATABASE = "punctual_drill"
"""Fail points require a database with this word in its name."""

REDIS_SETTINGS = """\
bind 127.0.0.1
port {port}
save ""
appendonly {keeps}
maxmemory-policy noeviction
repl-diskless-sync-delay 0
"""
RABBITMQ_SETTINGS = """\
listeners.tcp.local = 127.0.0.1:{port}
raft.wal_max_size_bytes = 33554432
"""


class Store:
    """A server program with a readiness check."""

    def __init__(self, program: Program, is_ready: Callable[[], bool], crash: signal.Signals = signal.SIGKILL) -> None:
        self.program = replace(program, stop_signal=crash)
        self.is_ready = is_ready
        self._process: supervisor.SupervisedProcess | None = None
        self._lock = threading.RLock()

    @property
    def name(self) -> str:
        return self.program.name

    def start(self) -> None:
        """Start it and wait until it answers. May raise StartError."""
        with self._lock:
            self._process = supervisor.SupervisedProcess(self.program, lambda *_: None)
            self._process.start()
            supervisor.wait_until(self.is_ready, [self._process], timeout=START_WITHIN, name=self.name)

    def kill(self) -> None:
        """End it like a power failure, and wait until it has ended."""
        with self._lock:
            process, self._process = self._process, None
        if process is not None:
            supervisor.stop([process])

    @contextmanager
    def stopped(self) -> Iterator[None]:
        """Keep it down inside the block, and wait until it answers afterwards."""
        self.kill()
        try:
            yield
        finally:
            self.start()

    @contextmanager
    def paused(self) -> Iterator[None]:
        """Stop its process inside the block: its port accepts connections, but nothing answers."""
        self._signal(signal.SIGSTOP)
        try:
            yield
        finally:
            self._signal(signal.SIGCONT)

    def _signal(self, number: signal.Signals) -> None:
        if self._process is not None and self._process.pid is not None:
            os.killpg(self._process.pid, number)


@contextmanager
def database(folder: Path) -> Iterator[tuple[Store, str]]:
    """Run PostgreSQL with an empty database. Also yield its URL."""
    with embedded_postgres.prepare(folder) as server:
        store = crashable_database(server)
        with running(store):
            make_database(server)
            yield store, make_url(server.url).set(database=DATABASE).render_as_string(hide_password=False)


def crashable_database(server: embedded_postgres.Server) -> Store:
    """Return a PostgreSQL that is killed by an immediate shutdown."""
    return Store(server.program, server.is_ready, signal.SIGQUIT)


def make_database(server: embedded_postgres.Server) -> None:
    """Create the drill's database."""
    import psycopg  # noqa: PLC0415

    admin = make_url(server.url).set(drivername="postgresql").render_as_string(hide_password=False)
    with psycopg.connect(admin, autocommit=True) as connection:
        connection.execute(f"CREATE DATABASE {DATABASE}")


@dataclass(kw_only=True)
class Redis:
    """A Redis server with its own folder."""

    folder: Path
    port: int
    store: Store

    @property
    def url(self) -> str:
        return f"redis://127.0.0.1:{self.port}/0"

    def client(self) -> redis.Redis:
        return redis.Redis(port=self.port, socket_timeout=3, retry=Retry(NoBackoff(), 0), decode_responses=True)

    def empty(self) -> None:
        """Delete all data."""
        with self.client() as client:
            client.flushall()

    @contextmanager
    def stopped(self, *, comes_back_empty: bool) -> Iterator[None]:
        self.store.kill()
        if comes_back_empty:
            shutil.rmtree(self.folder / "appendonlydir", ignore_errors=True)
        try:
            yield
        finally:
            self.store.start()


@contextmanager
def redis_server(
    folder: Path, name: str = "redis", *, is_persistent: bool = True, master_port: int | None = None
) -> Iterator[Redis]:
    """Run a Redis server for the drill. Only a persistent one keeps its data after a crash."""
    server = _redis(folder, name, is_persistent=is_persistent, master_port=master_port)
    with running(server.store):
        yield server


def _redis(folder: Path, name: str, *, is_persistent: bool, master_port: int | None) -> Redis:
    port = free_port()
    folder_ = folder / name
    folder_.mkdir()
    text = REDIS_SETTINGS.format(port=port, keeps="yes" if is_persistent else "no")
    text += f"replicaof 127.0.0.1 {master_port}\n" if master_port else ""
    (folder_ / "redis.conf").write_text(text, encoding="ascii")
    program = redis_program(name, folder_, "redis.conf")
    return Redis(folder=folder_, port=port, store=Store(program, lambda: answers(port)))


def redis_program(name: str, home: Path, *words: str) -> Program:
    return Program(
        name=name,
        argv=[embedded_stores.redis_server(), *words],
        cwd=home,
        env={"PATH": os.defpath, supervisor.DATA_VARIABLE: str(home.parent)},
        log=home.with_name(f"{name}.log"),
    )


def answers(port: int) -> bool:
    try:
        with redis.Redis(port=port, socket_timeout=1, retry=Retry(NoBackoff(), 0)) as client:
            return bool(client.ping())
    except redis.RedisError:
        return False


@contextmanager
def rabbitmq(folder: Path) -> Iterator[tuple[Store, str]]:
    """Run a RabbitMQ node. Also yield its URL."""
    port, mapper = free_port(), free_port()
    epmd, node = rabbitmq_programs(folder / "rabbitmq", port, mapper)
    with running(Store(epmd, lambda: is_listening(mapper))):
        store = Store(node, lambda: accepts_channels(port))
        with running(store):
            yield store, f"amqp://guest:guest@127.0.0.1:{port}//"


def rabbitmq_programs(
    home: Path, port: int, mapper: int, *, name: str = "RabbitMQ", settings: str = ""
) -> tuple[Program, Program]:
    """Return a RabbitMQ node with its own name and ports, and the port mapper that must run first. Nodes with homes in
    the same folder share a cookie and can form a cluster."""
    home.mkdir()
    text = RABBITMQ_SETTINGS.format(port=port) + settings
    (home / "rabbitmq.conf").write_text(text, encoding="ascii")
    (home / "enabled_plugins").write_text("[].\n", encoding="ascii")
    (home / "env.conf").touch()
    folder = home.parent
    env = {
        "PATH": os.environ.get("PATH", os.defpath),
        "LANG": "C.UTF-8",
        "HOME": str(folder),  # Erlang's cookie is stored there
        "RABBITMQ_NODENAME": node_name(port),
        "RABBITMQ_MNESIA_BASE": str(home / "data"),
        "RABBITMQ_LOG_BASE": str(home / "log"),
        "RABBITMQ_LOGS": "-",
        "RABBITMQ_CONFIG_FILE": str(home / "rabbitmq.conf"),
        "RABBITMQ_ADVANCED_CONFIG_FILE": str(home / "none.config"),
        "RABBITMQ_CONF_ENV_FILE": str(home / "env.conf"),  # not the machine's configuration
        "RABBITMQ_ENABLED_PLUGINS_FILE": str(home / "enabled_plugins"),
        "RABBITMQ_DIST_PORT": str(free_port()),
        "ERL_EPMD_PORT": str(mapper),
        "ERL_EPMD_ADDRESS": "127.0.0.1",
        "ERL_FLAGS": "-kernel inet_dist_use_interface {127,0,0,1}",
        supervisor.DATA_VARIABLE: str(folder),
    }
    # without a port mapper, a node would start one that outlives it
    epmd = Program(
        name="epmd",
        argv=["epmd", "-address", "127.0.0.1", "-port", str(mapper)],
        cwd=home,
        env=env,
        log=folder / "epmd.log",
    )
    node = Program(name=name, argv=[str(RABBITMQ)], cwd=home, env=env, log=folder / f"{name.lower()}.log")
    return epmd, node


def node_name(port: int) -> str:
    return f"drill-{port}@localhost"


def has_rabbitmq() -> bool:
    return RABBITMQ.exists() and shutil.which("epmd") is not None


def is_listening(port: int) -> bool:
    import socket  # noqa: PLC0415

    with suppress(OSError), socket.create_connection(("127.0.0.1", port), timeout=1):
        return True
    return False


def accepts_channels(port: int) -> bool:
    """Return whether a RabbitMQ on this local port opens a channel."""
    with suppress(OSError, amqp.AMQPError):
        with amqp.Connection(host=f"127.0.0.1:{port}", connect_timeout=3, read_timeout=3) as connection:
            connection.channel()
        return True
    return False


@contextmanager
def running(store: Store) -> Iterator[None]:
    try:
        store.start()
        yield
    finally:
        store.kill()


def poll(look: Callable[[], object], *, within: float, description: str) -> None:
    """Poll until a function returns a true value. Raise StartError at the deadline."""
    end = time.monotonic() + within
    while not look():
        if time.monotonic() > end:
            raise supervisor.StartError(f"{description} was not reached within {within:.0f} s")
        time.sleep(supervisor.POLL_INTERVAL)

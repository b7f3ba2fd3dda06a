"""Punctual as in production, on the drill's own servers: the processes of the Procfile, supervised.

Each process connects to each server through a separate proxy.
"""

import json
import os
import secrets
import shutil
import signal
import subprocess
import sys
import tempfile
import threading
from collections.abc import Callable, Iterator, Mapping
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta
from itertools import cycle
from pathlib import Path
from typing import Self

import httpx
import kombu
from support import leaders
from support.ports import free_port

from app.settings import Settings
from deploy import launcher
from deploy.server import supervisor
from deploy.server.commands import local_server
from deploy.server.stores import embedded_stores
from deploy.server.supervisor import StartError
from drill import postgres_failover, previous_release, rabbitmq_cluster, redis_sentinel, servers, tcp_proxy
from drill.tcp_proxy import Link

ROOT = Path(__file__).parents[2]
KINDS = ("web", "beat", "worker")
BEATS = 2
STORES = ("PostgreSQL", "Redis", "RabbitMQ")
URLS = {"PostgreSQL": "DATABASE_URL", "Redis": "REDIS_URL", "RabbitMQ": "BROKER_URL"}
APP = "python -m celery -A drill.connected_app worker --hostname=$$ --without-mingle --without-gossip --loglevel=INFO"
APP_PROCESSES = 3

BUCKETS: int = Settings.model_fields["PUNCTUAL_BUCKETS"].default

FAIL_POINT = "PUNCTUAL_FAIL_POINT"
HEALTH_PATH = "PUNCTUAL_HEALTH_PATH"
SHARD = "PUNCTUAL_SHARD"
HEALTHY = timedelta(seconds=3)
READY_WITHIN = 90.0
BACK_WITHIN = 30.0
STOP_WITHIN = 15.0

SHARD_PATHS = ("/tasks?limit=1", "/runs?limit=1", "/limits", "/targets", "/incidents")
"""Lists that merge the rows of all shards, each in another way."""


class Process:
    """One process of the stack, which is started again whenever it ends."""

    def __init__(self, name: str, env: Mapping[str, str], logs: Path, root: Path = ROOT, options: str = "") -> None:
        self.name = name
        self.env = dict(env)
        self.ends = 0
        """The number of times that it ended, for any reason."""
        self.log = logs / f"{name}.log"
        line = f"{APP} -c {APP_PROCESSES}" if self.kind == "app" else f"{_lines(root)[self.kind]} {options}"
        # the environment is read again at each start
        program = supervisor.Program(name=name, argv=local_server.shell(line), cwd=root, env=self.env, log=self.log)
        self.supervised = supervisor.SupervisedProcess(program, self._note)
        self._log_from = 0

    @property
    def kind(self) -> str:
        return self.name.partition(".")[0]

    @property
    def shard(self) -> int:
        return int(self.env.get(SHARD, 0))

    @property
    def pid(self) -> int:
        assert self.supervised.pid is not None
        return self.supervised.pid

    def signal(self, number: signal.Signals) -> None:
        """Send a signal to the process and its children."""
        os.killpg(self.pid, number)

    def kill(self) -> None:
        """Kill it like a power failure, and wait until it was restarted."""
        before = self.pid
        self.signal(signal.SIGKILL)
        self._wait_successor(before)

    def restart(self, **env: str) -> None:
        """Stop it cleanly and start it again, this time with `env` added."""
        before = self.pid
        self._note_log()
        self.env.update(env)
        os.kill(before, signal.SIGTERM)  # only the main process, because a worker's children must finish their runs
        try:
            self._wait_successor(before)
        finally:
            for name in env:
                del self.env[name]

    @contextmanager
    def stopped(self) -> Iterator[None]:
        """Kill it, and start it again only at the end."""
        self.signal(signal.SIGSTOP)  # so that it cannot stop cleanly
        self.supervised.request_stop()
        self.signal(signal.SIGKILL)
        self.supervised.wait_or_kill(STOP_WITHIN)
        try:
            yield
        finally:
            self.start()

    def start(self) -> None:
        self.supervised = supervisor.SupervisedProcess(self.supervised.program, self._note)
        self.supervised.start()
        self._note_log()

    def lines(self) -> list[str]:
        """Return the log lines since the last intended start or restart."""
        return self.log.read_bytes()[self._log_from :].decode(errors="replace").splitlines()

    @contextmanager
    def paused(self) -> Iterator[None]:
        pid = self.pid
        os.killpg(pid, signal.SIGSTOP)
        try:
            yield
        finally:
            os.killpg(pid, signal.SIGCONT)

    def _wait_successor(self, before: int) -> None:
        servers.poll(lambda: self.pid != before, within=STOP_WITHIN + BACK_WITHIN, description=f"a new {self.name}")

    def _note_log(self) -> None:
        self._log_from = self.log.stat().st_size if self.log.exists() else 0

    def _note(self, _name: str, _line: str) -> None:
        self.ends += 1


@dataclass(kw_only=True)
class Stack:
    """The parts that a fault may break: servers, links and processes."""

    folder: Path
    database: servers.Store | postgres_failover.Pair
    database_url: str
    redis: servers.Redis | redis_sentinel.SentinelCluster
    rabbitmq: servers.Store | rabbitmq_cluster.Cluster | None
    """None if the broker is Redis, or the RabbitMQ of the machine. Then it is never stopped."""
    broker_url: str
    links: dict[tuple[str, str], Link]
    further_shards: list[tuple[servers.Store, str]] = field(default_factory=list)
    """The servers and URLs of shards 1, 2 and so on. They have no links."""
    processes: dict[str, Process] = field(default_factory=dict)
    port: int = 0
    """The port of the web process that clients use."""
    replicated: bool = False
    """Whether its servers have a failover."""
    previous: bool = False
    """Whether processes and schema belong to the previous release."""
    has_app: bool = False
    """Whether it has the worker of a connected app."""
    key: str = field(default_factory=lambda: secrets.token_urlsafe(24))

    @property
    def record_url(self) -> str:
        """Return the URL of the PostgreSQL that currently accepts writes."""
        return self.database.primary().url if isinstance(self.database, postgres_failover.Pair) else self.database_url

    @property
    def record_urls(self) -> list[str]:
        """Return the URL of each shard."""
        return [self.record_url, *(url for _, url in self.further_shards)]

    @property
    def shards(self) -> int:
        return 1 + len(self.further_shards)

    @property
    def api(self) -> str:
        return api(self.port)

    def of(self, kind: str) -> list[Process]:
        return [process for process in self.processes.values() if process.kind == kind]

    def own(self, name: str) -> dict[str, str]:
        """Return settings that must differ between processes."""
        return {HEALTH_PATH: str(_health_file(self.folder, name))}

    @contextmanager
    def spare(self, kind: str, options: str = "", **env: str) -> Iterator[Process]:
        """Run one more process of this release inside the block. Its end is not counted."""
        first = self.of(kind)[0]
        name = f"{kind}.{len(self.of(kind)) + 1}"
        process = Process(name, first.env | env, first.log.parent, options=options)
        process.start()
        try:
            yield process
        finally:
            supervisor.stop([process.supervised], time_limit=STOP_WITHIN)

    def add(self, kind: str) -> Process:
        """Start one more process of this release, which stays."""
        first, name = self.of(kind)[0], f"{kind}.{len(self.of(kind)) + 1}"
        process = self.processes[name] = Process(name, first.env, first.log.parent)
        process.start()
        return process

    def renew(self, name: str) -> Process:
        """Stop a process, and start one of this release in its place."""
        supervisor.stop([self.processes[name].supervised], time_limit=STOP_WITHIN)
        return self._start_successor(name)

    @contextmanager
    def replacing(self, name: str) -> Iterator[Process]:
        """Ask a process to stop, and yield its successor at once. It must end soon after the block."""
        old = self.processes[name]
        old.supervised.request_stop()
        try:
            yield self._start_successor(name)
        finally:
            old.supervised.wait_or_kill(STOP_WITHIN)

    def _start_successor(self, name: str) -> Process:
        old = self.processes[name]
        new = self.processes[name] = Process(name, old.env, old.log.parent)
        new.ends = old.ends + 1
        new.start()
        return new

    def migrate(self) -> None:
        """Migrate the schema to this release while processes are running."""
        _migrate(self, ROOT)

    def ends(self) -> int:
        """Return how often any process has ended."""
        return sum(process.ends for process in self.processes.values())

    def is_ready(self) -> bool:
        """Return whether servers answer through the links, targets are announced, and each beat holds buckets."""
        return self.answers(self.port) and self._is_shared() and self._knows_app() and self._has_all_workers()

    def _has_all_workers(self) -> bool:
        """Return whether the worker of each shard is ready, because one is enough to announce the targets."""
        return self.shards == 1 or all(" ready." in worker.log.read_text() for worker in self.of("worker"))

    def _knows_app(self) -> bool:
        if not self.has_app:
            return True
        headers = {"Authorization": f"Bearer {self.key}"}
        return "shop.call" in httpx.get(f"{self.api}/targets", headers=headers, timeout=30, trust_env=False).text

    def answers(self, port: int) -> bool:
        """Return whether the web process at this port can use the databases."""
        address = local_server.ServerAddress(
            host="127.0.0.1", port=port, flower_port=0, admin_key=self.key, flower_login=""
        )
        return local_server.is_ready(address)

    def _is_shared(self) -> bool:
        with self.redis.client() as client:
            return leaders.share_buckets(client, buckets=BUCKETS, beats=len(self.of("beat")))

    def wait_ready(self) -> None:
        servers.poll(
            self.is_ready, within=READY_WITHIN, description=f"the stack (its logs lie in {self.folder / 'logs'})"
        )

    def wait_for_beats(self) -> None:
        """Wait until every beat holds buckets. On a busy machine, a restart can last until the next hit."""
        beats = self.of("beat")
        for beat in beats:  # the report of a killed beat may still look recent
            _health_file(self.folder, beat.name).unlink(missing_ok=True)
        servers.poll(lambda: all(map(self.buckets, beats)), within=READY_WITHIN, description="all beats")

    def connect(self) -> kombu.Connection:
        """Connect to the broker without a link, so that no fault affects it."""
        options = {"read_timeout": 5, "priority_steps": [0, 5]}  # Redis has a list for each step
        return kombu.Connection(self.broker_url, connect_timeout=5, transport_options=options)

    def buckets(self, beat: Process) -> int:
        """Return the number of buckets that a beat reported less than HEALTHY seconds ago, or 0."""
        with suppress(OSError, ValueError, KeyError):
            status = json.loads(_health_file(self.folder, beat.name).read_text(encoding="utf-8"))
            if datetime.now(UTC) - datetime.fromisoformat(status["at"]) < HEALTHY:
                return len(status["buckets"])
        return 0

    def database_logs(self) -> list[Path]:
        """Return the logs of all PostgreSQL servers."""
        return [*self.folder.glob("postgresql.log"), *self.folder.glob("*/postgresql.log")]

    def copy_logs(self, target: Path) -> None:
        """Copy the logs of processes and servers, because they are deleted with the stack."""
        target.mkdir(parents=True, exist_ok=True)
        for log in (*self.folder.glob("*.log"), *(self.folder / "logs").glob("*.log")):
            shutil.copyfile(log, target / log.name)
        for log in self.folder.glob("shard-*/*.log"):
            shutil.copyfile(log, target / f"{log.parent.name}.{log.name}")


Stores = Callable[[Path, ExitStack], Stack]
"""Starts the servers of a stack in a folder."""


@contextmanager
def running(
    *, replicated: bool = False, previous: bool = False, has_app: bool = False, stores: Stores | None = None
) -> Iterator[Stack]:
    """Run a stack in a temporary folder and yield it when it is ready. May raise StartError."""
    with embedded_stores.temporary_folder() as folder, ExitStack() as exit_stack:
        root = previous_release.extract(folder / "previous") if previous else ROOT
        stack = (stores or (_replicated if replicated else usual_stores))(folder, exit_stack)
        stack.port, stack.previous, stack.has_app = free_port(), previous, has_app
        (folder / "logs").mkdir()
        _migrate(stack, root)
        if stack.further_shards:
            split(_environment(stack, _direct(stack)))
        counts = {"web": 1, "beat": BEATS * stack.shards, "worker": stack.shards, "app": int(has_app)}
        for kind, count in counts.items():
            for number in range(1, count + 1):
                name = f"{kind}.{number}"
                env = _environment(stack, _direct(stack) | _linked(stack, name, _direct(stack)))
                process_env = stack.own(name) if kind == "beat" else {}
                if shard := (number - 1) % stack.shards:
                    process_env[SHARD] = str(shard)
                stack.processes[name] = Process(name, env | process_env, folder / "logs", root)
        exit_stack.callback(_stop, stack)
        for process in stack.processes.values():
            process.start()
        stack.wait_ready()
        yield stack


def _stop(stack: Stack) -> None:
    supervisor.stop([process.supervised for process in stack.processes.values()], time_limit=STOP_WITHIN)
    for link in stack.links.values():
        link.close()


def api(port: int) -> str:
    """Return the URL of the API at this port."""
    return f"http://127.0.0.1:{port}/api/v1"


def _lines(root: Path) -> dict[str, str]:
    return launcher.read_procfile(root / "Procfile")


def _migrate(stack: Stack, root: Path) -> None:
    env = _environment(stack, _direct(stack))
    if not stack.processes:  # further shards are still empty
        env.pop("PUNCTUAL_SHARD_URLS", None)
    local_server.migrate(_lines(root)["release"] + " 2>/dev/null", env, root)


def split(env: Mapping[str, str]) -> str:
    """Run `punctual shards split --yes`, and return its output. May raise StartError."""
    command = [sys.executable, "-m", "punctual.cli", "shards", "split", "--yes", "--data"]
    with tempfile.TemporaryDirectory() as data:  # the clone's settings.env may name a real database
        result = subprocess.run([*command, data], cwd=ROOT, env=env, check=False, capture_output=True, text=True)
    if result.returncode:
        raise StartError(f"the split failed: {result.stderr.strip()}")
    return result.stdout


def _direct(stack: Stack) -> dict[str, str]:
    """Return the URLs of the servers without links."""
    return {"DATABASE_URL": stack.database_url, "REDIS_URL": stack.redis.url, "BROKER_URL": stack.broker_url}


def _health_file(folder: Path, name: str) -> Path:
    return folder / f"{name}.json"


def usual_stores(folder: Path, exit_stack: ExitStack, database_folder: Path | None = None) -> Stack:
    database, database_url = exit_stack.enter_context(servers.database(database_folder or folder))
    redis = exit_stack.enter_context(servers.redis_server(folder))
    rabbitmq, broker_url = None, os.environ.get("BROKER_URL", "")
    if servers.has_rabbitmq():
        rabbitmq, broker_url = exit_stack.enter_context(servers.rabbitmq(folder))
    elif not broker_url.startswith("amqp://"):
        raise StartError("no RabbitMQ: install rabbitmq-server, or set TEST_BROKERS to an unused virtual host")
    return Stack(
        folder=folder,
        database=database,
        database_url=database_url,
        redis=redis,
        rabbitmq=rabbitmq,
        broker_url=broker_url,
        links={},
    )


def redis_as_broker(folder: Path, exit_stack: ExitStack) -> Stack:
    """Run a second Redis in place of RabbitMQ. The links to it keep the name "RabbitMQ"."""
    database, database_url = exit_stack.enter_context(servers.database(folder))
    redis, broker = (exit_stack.enter_context(servers.redis_server(folder, name)) for name in ("redis", "broker"))
    return Stack(
        folder=folder,
        database=database,
        database_url=database_url,
        redis=redis,
        rabbitmq=None,
        broker_url=broker.url,
        links={},
    )


def _replicated(folder: Path, exit_stack: ExitStack) -> Stack:
    """Run servers with failover: two of PostgreSQL, three of Redis, three of RabbitMQ."""
    pair = exit_stack.enter_context(postgres_failover.running(folder))
    redis_cluster = exit_stack.enter_context(redis_sentinel.running(folder))
    nodes = exit_stack.enter_context(rabbitmq_cluster.running(folder))
    return Stack(
        folder=folder,
        database=pair,
        database_url=pair.url,
        redis=redis_cluster,
        rabbitmq=nodes,
        broker_url=nodes.url,
        links={},
        replicated=True,
    )


def _linked(stack: Stack, name: str, direct: Mapping[str, str]) -> dict[str, str]:
    """Create the links of a process and return the URLs through them. URLs with several servers have no links."""
    urls: dict[str, str] = {}
    if stack.replicated:
        return urls
    for store, setting in URLS.items():
        make = tcp_proxy.database if store == "PostgreSQL" else tcp_proxy.server
        stack.links[name, store], urls[setting] = make(direct[setting])
    return urls


def _environment(stack: Stack, urls: Mapping[str, str]) -> dict[str, str]:
    env = {name: value for name, value in os.environ.items() if not name.startswith("PUNCTUAL_")} | dict(urls)
    if stack.has_app:
        env["PUNCTUAL_EXTERNAL_TARGETS"] = "shop.*@shop"
    if stack.further_shards:
        env["PUNCTUAL_SHARD_URLS"] = " ".join(url for _, url in stack.further_shards)
    return env | {
        "PATH": f"{Path(sys.executable).parent}{os.pathsep}{os.environ.get('PATH', os.defpath)}",
        supervisor.DATA_VARIABLE: str(stack.folder),
        "PYTHONUNBUFFERED": "1",
        "HOST": "127.0.0.1",
        "PORT": str(stack.port),
        "SECRET_KEY": "a key that signs sessions in drills only",
        "PUNCTUAL_ADMIN_KEY": stack.key,
        "PUNCTUAL_HTTP_ALLOW_PRIVATE": "on",
        "PUNCTUAL_TASK_MODULES": "drill.targets",
        "PUNCTUAL_SHELL": "on",
        "PUNCTUAL_SHUTDOWN_GRACE": "5",  # within STOP_WITHIN
        "LOG_FORMAT": "console",
    }


class ApiMonitor:
    """Sends two requests per second to the API and counts the answers. A context manager."""

    def __init__(self, stack: Stack) -> None:
        self.answers: dict[str, int] = {}
        self._stack = stack
        self._client = httpx.Client(headers={"Authorization": f"Bearer {stack.key}"}, timeout=30, trust_env=False)
        self._stopping = threading.Event()
        self._thread = threading.Thread(target=self._ask, name="asker", daemon=True)

    def __enter__(self) -> Self:
        self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._stopping.set()
        self._thread.join()
        self._client.close()

    def _ask(self) -> None:
        paths = cycle(SHARD_PATHS if self._stack.further_shards else ["/tasks?limit=1"])
        while not self._stopping.wait(0.5):
            try:
                answer = self._client.get(self._stack.api + next(paths))
            except httpx.TransportError as exc:
                failure = type(exc).__name__
            else:
                failure = str(answer.status_code)
                if answer.status_code == httpx.codes.SERVICE_UNAVAILABLE and "Retry-After" not in answer.headers:
                    failure = "503 without Retry-After"
            self.answers[failure] = self.answers.get(failure, 0) + 1

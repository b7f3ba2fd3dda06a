"""A `punctual server`, and a further web process that receives the measured requests.

That process has its own database role, which separates its statements and backends from those of beats and workers.
"""

import os
import sys
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import Any

import httpx
import psutil
import psycopg
from celery import Celery
from sqlalchemy import make_url

from bench import api, environment, local_server
from bench.interfaces import forms
from deploy.server import supervisor
from deploy.server.stores import embedded_postgres, embedded_stores
from deploy.server.supervisor import data_files
from punctual import Client

WEB_ROLE = "web"
BENCH_ROLE = "bench"
"""The role that fills and inspects the tables. Its work is never counted."""

REQUEST_TIMEOUT = 200
SET_UP_ATTEMPTS = 5
"""Attempts of a request that is not measured, because a busy machine may exceed a statement timeout."""

Connection = psycopg.Connection[Any]


class Installation:
    """The processes, and a client for each interface. `start` replaces all of them."""

    def __init__(self, data: Path, files: Path, shards: int) -> None:
        self.data = data
        self.files = files
        """A folder for the files of commands."""
        self.shards = shards
        self.key = os.environ["PUNCTUAL_ADMIN_KEY"]
        self._stack = ExitStack()

    def start(self) -> None:
        enter = self._stack.enter_context
        self.supervisor = enter(local_server.running(self.data, "--service", f"--shards={self.shards}"))
        first_url = embedded_postgres.database_url(self.data)
        urls = [first_url, *embedded_postgres.shard_setting(first_url).get("PUNCTUAL_SHARD_URLS", "").split()]
        self.database_urls = [make_url(url).set(username=WEB_ROLE).render_as_string() for url in urls]
        self.databases = [enter(_connect(url, username=BENCH_ROLE)) for url in urls]
        self.statistics = enter(_connect(first_url, username=BENCH_ROLE, database="postgres"))
        for database in self.databases:
            _link_as_caller(database)
        redis_urls = embedded_stores.redis_urls(self.data)
        self._start_web(redis_urls)
        self.api, self.browser = self.sign_in(self.key)
        self.client = enter(Client(self.url, self.key))
        self.celery = enter(Celery(broker=redis_urls["BROKER_URL"], backend="rpc://", set_as_current=False))

    def stop(self) -> None:
        self._stack.close()

    def sign_in(self, key: str) -> tuple[httpx.Client, httpx.Client]:
        """Return clients of the API and of the web UI."""
        options: dict[str, Any] = {"trust_env": False, "timeout": REQUEST_TIMEOUT}
        rest = httpx.Client(base_url=f"{self.url}/api/v1", headers={"Authorization": f"Bearer {key}"}, **options)
        browser = httpx.Client(base_url=self.url, follow_redirects=True, **options)
        self._stack.enter_context(rest)
        self._stack.enter_context(browser)
        browser.post("/sign-in", data=forms.values(browser.get("/sign-in").text) | {"key": key}).raise_for_status()
        return rest, browser

    def send(self, method: str, path: str, body: Any = None) -> Any:
        """Send a request that is not measured, and return its JSON. Raise NotReached if it fails."""
        for _ in range(SET_UP_ATTEMPTS):
            response = self.api.request(method, path, json=body)
            if response.status_code != httpx.codes.SERVICE_UNAVAILABLE:
                break
        if not response.is_success:
            raise environment.NotReached(f"{method} {path}: {response.status_code} {response.text[:300]}")
        return response.json()

    def repeat(self, action: str, **filters: Any) -> None:
        """Repeat a bulk action until no task is left."""
        while self.send("POST", f"/tasks/bulk/{action}", filters)["more"]:
            pass

    def select(self, query: str, *values: Any) -> list[Any]:
        """Return the first column of a query's rows in all shards."""
        found = []
        for database in self.databases:
            found += [row[0] for row in database.execute(query, values or None)]
        return found

    def task_id(self, name: str) -> str:
        [found] = self.select("SELECT id FROM tasks WHERE name = %s AND state <> 'deleted'", name)
        return str(found)

    def _start_web(self, redis_urls: dict[str, str]) -> None:
        port = supervisor.free_port()
        self.url = f"http://127.0.0.1:{port}"
        env = redis_urls | {"HOST": "127.0.0.1", "PORT": str(port), "PUNCTUAL_WEB_PROCESSES": "1"}
        env |= {"DATABASE_URL": self.database_urls[0], "PUNCTUAL_SHARD_URLS": " ".join(self.database_urls[1:])}
        env |= {"SECRET_KEY": data_files.stored_secret(self.data / "secret_key"), "PUNCTUAL_SHELL": "on"}
        self._stack.enter_context(environment.running({"web": api.WEB}, env))
        environment.wait(self._is_web_ready, within=120, missing=lambda: "web did not respond")
        self.web = _listener(port)

    def _is_web_ready(self) -> bool:
        with suppress(httpx.TransportError):
            return httpx.get(f"{self.url}/healthz", trust_env=False).is_success
        return False

    def command(self, *words: object) -> tuple[list[str], dict[str, str]]:
        """Return the arguments and the environment of a `punctual` command."""
        env = local_server.variables() | {"PUNCTUAL_URL": self.url, "PUNCTUAL_KEY": self.key}
        return [sys.executable, "-m", "punctual.cli", *map(str, words)], env


@contextmanager
def running(shards: int) -> Iterator[Installation]:
    with embedded_stores.temporary_folder() as data, tempfile.TemporaryDirectory() as files:
        settings = {"PUNCTUAL_TASK_MODULES": "bench.interfaces.jobs", "PUNCTUAL_SHUTDOWN_GRACE": "2"}
        local_server.configure(data, settings)
        _prepare_postgresql(data)
        installation = Installation(data, Path(files), shards)
        try:
            installation.start()
            yield installation
        finally:
            installation.stop()


def _listener(port: int) -> psutil.Process:
    """Return the child of this process that listens on a port."""
    for child in psutil.Process().children():
        if any(each.laddr.port == port for each in child.net_connections()):
            return child
    raise environment.NotReached(f"no process listens on port {port}")


def _prepare_postgresql(data: Path) -> None:
    """Create the roles, and enable `pg_stat_statements` from the next start on."""
    with (
        data_files.lock_folder(data),
        embedded_postgres.run(data) as url,
        _connect(url, database="postgres") as connection,  # no backup contains this database
    ):
        connection.execute("ALTER SYSTEM SET shared_preload_libraries = 'pg_stat_statements'")
        connection.execute("CREATE EXTENSION pg_stat_statements")
        for role in (WEB_ROLE, BENCH_ROLE):
            connection.execute(f"CREATE ROLE {role} LOGIN SUPERUSER")
        # a parallel worker would end before its CPU time is read
        connection.execute(f"ALTER ROLE {WEB_ROLE} SET max_parallel_workers_per_gather = 0")


def _link_as_caller(database: Connection) -> None:
    """Let each role read other shards as itself. By default, a view's links use the role of its owner."""
    for [server] in database.execute("SELECT srvname FROM pg_foreign_server").fetchall():
        for role in (WEB_ROLE, BENCH_ROLE):
            database.execute(f"CREATE USER MAPPING IF NOT EXISTS FOR {role} SERVER {server} OPTIONS (user '{role}')")
    for [view] in database.execute("SELECT viewname FROM pg_views WHERE schemaname = 'punctual_everywhere'").fetchall():
        database.execute(f"ALTER VIEW punctual_everywhere.{view} SET (security_invoker)")


def _connect(url: str, **changes: Any) -> Connection:
    conninfo = make_url(url).set(drivername="postgresql", **changes).render_as_string()
    return psycopg.connect(conninfo, autocommit=True)

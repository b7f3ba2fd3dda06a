"""Shards as databases of the tests' server, which this process uses in place of its single database."""

import math
import os
from contextlib import ExitStack, contextmanager
from unittest import mock
from uuid import UUID, uuid4

import psycopg
from sqlalchemy import make_url, text

from app import db, settings, shards
from app.broker.apps import app_queues, run_signatures
from app.db import engine
from app.dispatch import batching, wakeup
from app.runs import recent_months
from app.runs.attempts import claims
from app.shards import availability, layout
from deploy.server.commands import shards as command
from deploy.server.shards.addresses import Addresses
from support.stores import DATABASE, GIVEN, new_database
from web.access import identity
from web.api.system import health, metrics

TARGETS = """
    INSERT INTO targets (name, queue, signature, documentation, last_seen_at)
    VALUES ('debug.echo', 'default', '(*args, **kwargs)', '', now())
"""


class Databases:
    """An installation. `templates` has the name of each database, and that of its template."""

    def __init__(self, stack: ExitStack, templates: dict[str, str]):
        self.stack = stack
        self.urls = [stack.enter_context(new_database(name, template)) for name, template in templates.items()]
        stack.callback(forget_connections)
        stack.enter_context(mock.patch.dict(os.environ))
        self.use()

    def add(self, template="template1"):
        """Add an empty database, or a copy of another one."""
        forget_connections()
        self.urls.append(self.stack.enter_context(new_database(f"{DATABASE}_{uuid4().hex[:6]}", template)))

    def add_copy(self, shard):
        self.add(make_url(self.urls[shard]).database)

    def use(self, urls=None):
        """Let this process use the databases."""
        forget_connections()
        first, *further = urls or self.urls
        os.environ |= {"DATABASE_URL": first, "PUNCTUAL_SHARD_URLS": " ".join(further)}
        settings.load.cache_clear()

    @property
    def addresses(self):
        return Addresses(urls=self.urls, link_urls=self.urls, buckets=16)

    def split(self):
        self.use()
        self.wait_until_unused()
        assert command.run_split(self.addresses, is_confirmed=True) == 0
        create_pools()

    def grow(self):
        """Add one shard."""
        self.add_copy(layout.of_bucket(len(self.urls), len(self.urls)))
        self.split()

    def wait_until_unused(self):
        """End the server's side of closed connections, which may outlast them for a moment."""
        for url in self.urls:
            _terminate(make_url(url).database)

    def execute(self, shard, statement, parameters=None):
        with connect(self.urls[shard]) as connection:
            cursor = connection.execute(statement, parameters)
            return cursor.fetchall() if cursor.description else None

    def count(self, shard, table):
        return self.execute(shard, f"SELECT count(*) FROM {table}")[0][0]

    def stopped(self, shard):
        return stopped(self.urls[shard])


@contextmanager
def stopped(url):
    """Make a shard refuse all connections."""
    name = make_url(url).database
    with connect(GIVEN["DATABASE_URL"]) as server:
        server.execute(f'ALTER DATABASE "{name}" ALLOW_CONNECTIONS false')
        _terminate(name)
        clear_caches()
        try:
            yield
        finally:
            server.execute(f'ALTER DATABASE "{name}" ALLOW_CONNECTIONS true')
            clear_caches()


class Installations(ExitStack):
    """Splits once for each number of shards, and gives each test copies of the result."""

    def __init__(self, template):
        super().__init__()
        self.template = template
        self.templates = {}

    @contextmanager
    def open(self, count, still_clock=None):
        """Yield an installation with empty shards."""
        if count not in self.templates:
            self.templates[count] = self._split(count)
        with ExitStack() as stack:
            databases = Databases(stack, self.templates[count])
            for shard in range(count):
                databases.execute(shard, "UPDATE targets SET last_seen_at = now()")
            if still_clock:
                still_clock.install()
            create_pools()
            yield databases

    def _split(self, count):
        """Return the templates by the names that their copies must have, because the links contain these names."""
        with ExitStack() as stack:
            databases = Databases(stack, {f"{DATABASE}_first_of_{count}": self.template})
            databases.execute(0, TARGETS)
            for _ in range(1, count):
                databases.grow()
            forget_connections()
            databases.wait_until_unused()
            names = [make_url(url).database for url in databases.urls]
            for name in names:
                self.enter_context(new_database(f"{name}_saved", name))
        return {name: f"{name}_saved" for name in names}


def connect(url):
    conninfo = make_url(url).set(drivername="postgresql").render_as_string(hide_password=False)
    return psycopg.connect(conninfo, autocommit=True)


def _terminate(name):
    with connect(GIVEN["DATABASE_URL"]) as server:
        others = "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE datname = %s"
        while server.execute(others, [name]).rowcount:
            pass


def create_pools():
    """Threads of a test would each create pools, and nobody would close those that are not cached."""
    db.engines()
    settings.load.cache_clear()  # the test may still change settings


def forget_connections():
    if db.engines.cache_info().currsize:
        db.engines().dispose()
    engine.leave_other_shards()
    for cached in (settings.load, db.engines, run_signatures.load_key):
        cached.cache_clear()
    clear_caches()


def clear_caches():
    """Forget all that expires by `app.clock`, because each test has its own clock."""
    app_queues._cache.clear()
    batching._Cached.last = (batching.Throughput(durations={}, processes={}), -math.inf)
    wakeup.wakeup_sender.cache_clear()
    claims._last_duration = 0.0
    recent_months._condition_in.cache_clear()
    availability._failed_at.clear()
    identity.cache.entries.clear()
    health.only_sweep_fires.clear()
    health.stalled_workers.clear()
    health.are_commits_stalled.clear()
    for cached in (health.unavailable, health.schema_problem, health.canaries, metrics._cached_metrics):
        cached.clear()


def key_for(shard):
    """Return headers with which a request creates its tasks in this shard."""
    while layout.of_text(key := uuid4().hex) != shard:
        pass
    return {"Idempotency-Key": key}


def post_task(client, shard, **fields):
    body = {"target": "debug.echo", "schedule": {"type": "interval", "every": 3600}} | fields
    return client.post("/api/v1/tasks", json=body, headers=key_for(shard))


def create_in(client, shard, **fields):
    answer = post_task(client, shard, **fields)
    assert answer.status_code == 201, answer.json
    assert shard_of(answer.json) == shard
    return answer.json


def shard_of(task):
    return shards.of_task(UUID(task["id"]))


def scalar(shard, statement):
    with shards.on(shard), db.transaction() as session:
        return session.scalar(text(statement))

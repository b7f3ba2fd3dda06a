"""Replacing all passwords and the keys of web under load, as in docs/guides/operating/rotating-secrets.md.

No slot may be missed, no request rejected, and no login refused.

PostgreSQL requires passwords here, unlike the server of the other tests. Users and virtual host are deleted afterwards.
"""

import os
import re
import subprocess
import sys
import threading
import time
from collections import Counter
from datetime import timedelta
from functools import cached_property
from itertools import pairwise
from pathlib import Path
from urllib.parse import urlsplit
from uuid import uuid4

import httpx
import psycopg
import pytest
import redis
from amqp.exceptions import AccessRefused
from kombu import Connection
from sqlalchemy import make_url
from support.ports import free_port
from support.stack import ENDED, KEY, Stack, at, parse
from support.store_users import PASSWORDS, PREFIX, connect, create_users, find_refusals, password, run, serving
from support.stores import poll

from app.db.engine import CONNECT_TIMEOUT
from deploy.server.stores import embedded_postgres, embedded_stores

pytestmark = [pytest.mark.campaign, pytest.mark.timeout(900)]
PROCESSES = ("web", "beat", "worker")
TASKS = 10
EVERY = {"overlap": "allow", "catchup": {"policy": "all"}, "schedule": {"type": "interval", "every": 1}}
CALLERS = 16
TURN = 0.5
"""Seconds between two rounds of simultaneous requests. They need more connections than a web process keeps open, so
that it opens and closes connections all the time."""

NEW = {f"{name.upper()}_PASSWORD": f"new-{name}-{uuid4().hex}" for name in PROCESSES}
SECOND = {f"{name}_SECOND": value for name, value in NEW.items()}
NEW_KEY = uuid4().hex
NEW_SECRET = uuid4().hex
ASKS = "local all postgres trust\nlocal all all scram-sha-256\n"
TURNED_AWAY = re.compile(
    r"password authentication failed|not permitted to log in|WRONGPASS|login was refused", re.IGNORECASE
)


class Rotation:
    """A stack whose processes have their own users, databases that require passwords, and a load."""

    def __init__(self, permissions, urls, addresses, port, engine, folder):
        """`permissions` is the folder of the three files. `urls` are for superusers, `addresses` are of RabbitMQ."""
        self.permissions, self.urls, self.addresses, self.port = permissions, urls, addresses, port
        self.folder = folder
        self.stack = Stack(os.environ | urls, engine)
        self.stack.ports = {1: self.stack.port, 2: free_port()}
        self.given = {}
        self.said = []
        self.denied = []
        self.log = Path(make_url(urls["DATABASE_URL"]).query["host"]).with_name("postgresql.log")
        self.looked_at = 0

    def stores(self, name, second=""):
        """Return the URLs for a process, with its first or second user and its current password."""
        user, secret = f"{PREFIX}{name}{second}", self.given.get(name, password(name))
        place = urlsplit(self.addresses[name])
        return {
            "DATABASE_URL": as_user(self.urls["DATABASE_URL"], user, secret),
            "REDIS_URL": f"redis://{PREFIX}{name}:{secret}@127.0.0.1:{self.port}/0",
            "BROKER_URL": place._replace(netloc=f"{user}:{secret}@{place.hostname}:{place.port}").geturl(),
        }

    def apply(self, **changed):
        """Apply the three permission files."""
        create_users(self.permissions, self.urls["DATABASE_URL"], **changed)
        vhost = urlsplit(self.urls["BROKER_URL"]).path[1:]
        run("sh", f"{self.permissions}/rabbitmq.sh", **PASSWORDS | changed, VHOST=vhost, QUEUES="default")
        (self.folder / "users.acl").write_text(run("sh", f"{self.permissions}/redis.sh", **PASSWORDS | changed))
        self.superuser.execute_command("ACL", "LOAD")

    @cached_property
    def superuser(self):
        """Return a client of Redis with all permissions."""
        return redis.Redis.from_url(self.urls["REDIS_URL"], decode_responses=True)

    def lets_in(self, stores):
        """Return the databases and brokers that accept these URLs."""
        self.denied += self._denied()
        accepted = {name for name, check in LOGIN_CHECKS.items() if gets_in(check, stores[name])}
        self.superuser.acl_log_reset()  # so that refused logins of this check do not count
        self.looked_at = self.log.stat().st_size
        return accepted

    def _denied(self):
        """Return the refused logins that Redis and PostgreSQL have logged since the last intentional one."""
        with self.log.open() as log:
            log.seek(self.looked_at)
            rejections = [line for line in log if TURNED_AWAY.search(line)]
        return rejections + find_refusals(self.stack, {"admin": self.urls})

    def start(self, name, number, second="", **env):
        health = self.folder / f"{name}.{number}.json"
        health.unlink(missing_ok=True)
        self.stack.start(
            name,
            number,
            **{"options": "--autoscale=6,2"} if name == "worker" else {},
            **self.stores(name, second) | env,
            PUNCTUAL_HEALTH_PATH=str(health),
            PORT=str(self.stack.ports.get(number, 0)),
        )
        ready = {
            "web": lambda: answers(f"http://127.0.0.1:{self.stack.ports[number]}/readyz"),
            "beat": health.exists,
            "worker": lambda: " ready." in self.stack.tail("worker", number, 10_000),
        }
        poll(ready[name], within=60, every=0.1)

    def stop(self, name, number):
        self.stack.stop(name, number, within=60)
        self.said.append(self.stack.tail(name, number, 100_000))

    def restart_all(self, second="", **env):
        """Restart one process after the other. A new worker starts before the old one stops."""
        for name, number in (("web", 1), ("web", 2), ("beat", 1), ("beat", 2)):
            self.stop(name, number)
            self.start(name, number, second, **env)
        old = max(number for name, number in self.stack.nodes if name == "worker")
        self.start("worker", old + 1, second)
        self.stop("worker", old)
        del self.stack.nodes["worker", old]

    def refused_logins(self):
        """Return all refused logins and commands of any process, including those that were stopped."""
        logs = self.said + [self.stack.tail(*node, 100_000) for node in self.stack.nodes]
        rejections = [line for log in logs for line in log.splitlines() if TURNED_AWAY.search(line)]
        return rejections + self.denied + self._denied()


def as_user(url, user, secret):
    return make_url(url).set(username=user, password=secret).render_as_string(hide_password=False)


def knock_redis(url):
    with redis.Redis.from_url(url) as client:
        client.execute_command("SELECT", 0)


def knock_rabbitmq(url):
    with Connection(url) as connection:
        connection.connect()


def knock_postgresql(url):
    with connect(url):
        pass


LOGIN_CHECKS = {"DATABASE_URL": knock_postgresql, "REDIS_URL": knock_redis, "BROKER_URL": knock_rabbitmq}


def gets_in(check, url):
    try:
        check(url)
    except (psycopg.OperationalError, redis.AuthenticationError, AccessRefused):
        return False
    return True


def answers(url):
    try:
        return httpx.get(url, timeout=5).is_success
    except httpx.TransportError:
        return False


class Callers:
    """Clients that repeat a request with the other web process if one is unavailable, and record all failures."""

    def __init__(self, ports):
        self.bases = [f"http://127.0.0.1:{port}" for port in ports]
        self.key = KEY
        self.failed = []
        self.slow = []
        self.answered = 0
        self.done = threading.Event()
        self.threads = [threading.Thread(target=self._ask, args=(number,)) for number in range(CALLERS)]

    def __enter__(self):
        for thread in self.threads:
            thread.start()
        return self

    def __exit__(self, *_):
        self.done.set()
        for thread in self.threads:
            thread.join(30)

    def _ask(self, number):
        with httpx.Client(timeout=75) as client:  # the timeout of the gateway
            if number == 0:
                sign_in(client, self.bases[0])
            while not self.done.wait(TURN - time.time() % TURN):
                if number == 0:
                    self._try(client, "GET", "/tasks")
                elif number % 2:
                    self._try(client, "GET", "/api/v1/tasks?limit=5")
                else:
                    body = {"name": f"rotated-{uuid4().hex}", "target": "debug.echo", "schedule": {"type": "now"}}
                    self._try(client, "POST", "/api/v1/tasks", json=body, headers={"Idempotency-Key": uuid4().hex})

    def _try(self, client, method, path, headers=None, **more):
        output, started_at = "", time.monotonic()
        for base in self.bases:
            try:
                request_headers = {"Authorization": f"Bearer {self.key}"} | (headers or {}) if "api" in path else {}
                answer = client.request(method, f"{base}{path}", headers=request_headers, **more)
            except httpx.TransportError as exc:
                output = repr(exc)
                continue
            self.answered += 1
            if not answer.is_success:
                duration = time.monotonic() - started_at
                # A refused login fails immediately. Other errors are caused by a busy machine.
                slow = answer.status_code == httpx.codes.SERVICE_UNAVAILABLE and duration >= CONNECT_TIMEOUT
                (self.slow if slow else self.failed).append(
                    (answer.status_code, duration, f"{method} {path} {answer.text}")
                )
            return
        self.failed.append((0, time.monotonic() - started_at, f"{method} {path} {output}"))


def sign_in(client, base):
    token = re.search(r'name="csrf_token" value="([^"]+)"', client.get(f"{base}/sign-in").text)[1]
    answer = client.post(f"{base}/sign-in", data={"csrf_token": token, "key": KEY})
    assert answer.status_code == httpx.codes.SEE_OTHER


@pytest.fixture
def database(files):
    """The URL of a migrated database on a separate server, for its superuser. All other users need a password."""
    with embedded_stores.temporary_folder() as data, embedded_postgres.run(data) as url:
        (data / embedded_postgres.FOLDER / "pg_hba.conf").write_text(ASKS)
        with connect(url) as server:
            server.execute("SELECT pg_reload_conf()")
        create_users(files, url)
        owner = as_user(url, f"{PREFIX}owner", PASSWORDS["OWNER_PASSWORD"])
        run(sys.executable, "-m", "alembic", "upgrade", "head", DATABASE_URL=owner)
        create_users(files, url)
        yield url


@pytest.fixture
def rotation(database, brokers, files, engine, tmp_path):
    with serving(files, tmp_path) as port:
        superusers = f"redis://punctual:{PASSWORDS['REDIS_PASSWORD']}@127.0.0.1:{port}/0"
        urls = {"DATABASE_URL": database, "REDIS_URL": superusers, "BROKER_URL": brokers["admin"]}
        rotation = Rotation(files, urls, brokers, port, engine, tmp_path)
        try:
            rotation.apply()  # the broker is shared, and an earlier test replaced the passwords
            for name, number in (("web", 1), ("web", 2), ("beat", 1), ("beat", 2), ("worker", 1)):
                rotation.start(name, number)
            rotation.stack.wait_ready()
            yield rotation
            rotation.stack.stop_all()
        finally:
            rotation.stack.close()
            for name in PROCESSES:  # processes that a failed test left behind
                subprocess.run(
                    ["rabbitmqctl", "--quiet", "delete_user", f"{PREFIX}{name}_second"],
                    capture_output=True,
                    check=False,
                )


def test_every_password_and_key_can_be_replaced_without_a_failed_request(rotation):
    stack = rotation.stack
    tasks = [stack.create(**EVERY) for _ in range(TASKS)]
    secret_key = stack.env["SECRET_KEY"]
    with Callers(stack.ports.values()) as callers:
        poll(lambda: callers.answered > 100, within=60)
        rotation.apply(**SECOND)
        old = {name: rotation.stores(name) for name in PROCESSES}
        rotation.given = {name: NEW[f"{name.upper()}_PASSWORD"] for name in PROCESSES}
        second = {name: rotation.stores(name, "_second") for name in PROCESSES}
        rotation.restart_all("_second", SECRET_KEY_FALLBACK=NEW_SECRET, PUNCTUAL_ADMIN_KEY_FALLBACK=NEW_KEY)
        callers.key = NEW_KEY
        rotation.apply(**SECOND | NEW)
        assert [name for name in PROCESSES if rotation.lets_in(old[name])] == []
        renewed = {"SECRET_KEY": NEW_SECRET, "SECRET_KEY_FALLBACK": secret_key}
        renewed |= {"PUNCTUAL_ADMIN_KEY": NEW_KEY, "PUNCTUAL_ADMIN_KEY_FALLBACK": KEY}
        rotation.restart_all(**renewed)
        rotation.apply(**NEW)
        assert [name for name in PROCESSES if rotation.lets_in(second[name]) != {"REDIS_URL"}] == []
        last = at(0)
        poll(lambda: stack.api.get("/runs", params={"since": last, "state": "succeeded"}).json()["items"], within=20)
    assert callers.failed == []
    assert rotation.refused_logins() == []
    slots, lateness = account(stack, tasks)
    summary = f"{callers.answered} requests answered, none refused, {len(callers.slow)} too slow"
    print(f"\n{slots} slots, the latest {lateness:.0f} ms late; {summary}")
    assert lateness < 10_000


def test_without_second_users_some_requests_fail_during_the_replacement_but_no_slot_is_lost(rotation):
    stack = rotation.stack
    tasks = [stack.create(**EVERY) for _ in range(TASKS)]
    with Callers(stack.ports.values()) as callers:
        poll(lambda: callers.answered > 100, within=60)
        rotation.apply(**NEW)
        rotation.given = {name: NEW[f"{name.upper()}_PASSWORD"] for name in PROCESSES}
        rotation.restart_all()
    refused = Counter(status for status, *_ in callers.failed)
    slots, lateness = account(stack, tasks)
    assert refused.keys() <= {503}
    print(f"\n{slots} slots, the latest {lateness:.0f} ms late; {callers.answered} requests answered, {dict(refused)}")


def account(stack, tasks):
    """Return the number of slots and the greatest lateness in milliseconds. Each slot must have one run."""
    for task in tasks:
        assert stack.api.post(f"/tasks/{task['id']}/pause").is_success
    lateness, slots = [], Counter()
    for task in tasks:
        runs = poll(lambda task=task: ended(stack.runs(task)), within=20, every=0.2)
        moments = [parse(run["scheduled_for"]) for run in runs]
        assert {after - before for before, after in pairwise(moments)} == {timedelta(seconds=1)}
        assert {run["state"] for run in runs} == {"succeeded"}
        lateness += [run["lateness_ms"] for run in runs]
        slots.update((task["id"], moment) for moment in moments)
    assert set(slots.values()) == {1}
    return len(slots), max(lateness)


def ended(runs):
    return runs if all(run["state"] in ENDED for run in runs) else None

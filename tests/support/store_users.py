"""Users of PostgreSQL, Redis and RabbitMQ with the permissions of `deploy/permissions`, for one session of tests."""

import os
import re
import subprocess
from contextlib import closing, contextmanager
from datetime import UTC, datetime, timedelta
from uuid import uuid4

import psycopg
import redis
from redis.backoff import NoBackoff
from redis.retry import Retry
from sqlalchemy import make_url

from deploy.server.stores import embedded_postgres, embedded_stores, postgres_tools
from support.ports import free_port
from support.stores import ROOT, poll

FILES = ROOT / "deploy/permissions"
PREFIX = f"p{uuid4().hex[:8]}_"
"""Replaces `punctual_` in the names of the users of this session."""

PASSWORDS = {
    f"{name}_PASSWORD": f"{name.lower()}-{uuid4().hex}"
    for name in ("OWNER", "WEB", "BEAT", "WORKER", "BACKUP", "FLOWER_BROKER", "REDIS")
}
NEXT_MONTH = (datetime.now(UTC).date().replace(day=1) + timedelta(days=32)).replace(day=1)
REFUSALS = re.compile(r"permission denied|NOPERM|no permissions|ACCESS_REFUSED|access to \S+ .*refused", re.IGNORECASE)


def with_own_users(text):
    """Return the text of a permissions file with this test run's user names."""
    return re.sub(r"punctual_(?!version)", PREFIX, text)


def password(user):
    return PASSWORDS[{"flower": "FLOWER_BROKER_PASSWORD"}.get(user, f"{user.upper()}_PASSWORD")]


def run(*argv, **env):
    """Run a command that must succeed. Return its output."""
    result = subprocess.run(argv, env=os.environ | env, capture_output=True, text=True, check=False)
    assert result.returncode == 0, f"{argv}: {result.stdout}{result.stderr}"
    return result.stdout


def create_users(files, url, **changed):
    """Apply the permissions file to a PostgreSQL database. `changed` has passwords that differ from the default."""
    psql = postgres_tools.find("psql", embedded_postgres.OLDEST_VERSION)
    admin = make_url(url).set(drivername="postgresql").render_as_string(hide_password=False)
    run(
        str(psql),
        "--no-psqlrc",
        "--quiet",
        f"--dbname={admin}",
        f"--file={files}/postgresql.sql",
        **PASSWORDS | changed,
    )


def connect(url):
    return closing(
        psycopg.connect(
            make_url(url).set(drivername="postgresql").render_as_string(hide_password=False), autocommit=True
        )
    )


def urls_for(databases, url):
    """Return the URLs of the same users for another database."""
    name = make_url(url).database
    return {
        user: make_url(each).set(database=name).render_as_string(hide_password=False)
        for user, each in databases.items()
    }


def drop_roles(url):
    """Drop the roles of this session and everything that they own. Call this while their database exists."""
    with connect(url) as server:
        for [role] in server.execute(
            "SELECT rolname FROM pg_roles WHERE starts_with(rolname, %s)", [PREFIX]
        ).fetchall():
            server.execute(f"DROP OWNED BY {role} CASCADE")
            server.execute(f"DROP ROLE {role}")


@contextmanager
def serving(files, folder, **changed):
    """Start a Redis with the users of the permissions file. Yield its port."""
    port = free_port()
    acl = folder / "users.acl"
    acl.write_text(run("sh", f"{files}/redis.sh", **PASSWORDS | changed))
    argv = [embedded_stores.redis_server(), "--bind", "127.0.0.1", "--port", str(port)]
    argv += ["--aclfile", acl, "--save", "", "--dir", folder]
    with subprocess.Popen(argv, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True) as server:
        try:
            poll(lambda: server.poll() is not None or accepts_connections(port))
            assert server.poll() is None, server.stdout.read()
            yield port
        finally:
            server.terminate()


def accepts_connections(port):
    named = {"username": "punctual", "password": PASSWORDS["REDIS_PASSWORD"]}
    with redis.Redis(port=port, **named, retry=Retry(NoBackoff(), 0)) as client:
        try:
            return client.ping()
        except redis.ConnectionError:
            return False


def redis_url(port, user):
    """Return the URL of a user. `admin` is the user for people."""
    named = f"punctual:{PASSWORDS['REDIS_PASSWORD']}" if user == "admin" else f"{PREFIX}{user}:{password(user)}"
    return f"redis://{named}@127.0.0.1:{port}/0"


def run_simultaneously(*commands):
    """Run commands at the same time, and ignore their exit codes."""
    for process in [subprocess.Popen(argv, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL) for argv in commands]:
        process.wait()


def find_refusals(stack, stores):
    """Return everything that a database or the broker refused to a process, except optional commands of redis-py."""
    with redis.Redis.from_url(stores["admin"]["REDIS_URL"], decode_responses=True) as client:
        denied = [entry for entry in client.acl_log() if "client" not in str(entry["object"])]
    log_lines = [
        line
        for name, number in stack.nodes
        for line in stack.tail(name, number, 10_000).splitlines()
        if REFUSALS.search(line)
    ]
    return denied + log_lines

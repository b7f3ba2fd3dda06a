"""Databases and a broker with the users of `deploy/permissions`, and a stack whose processes use them."""

import os
import shutil
import subprocess
import sys
from contextlib import ExitStack
from urllib.parse import urlsplit

import pytest
from sqlalchemy import make_url
from support.ports import refusing_url
from support.stack import Stack
from support.store_users import (
    FILES,
    NEXT_MONTH,
    PASSWORDS,
    PREFIX,
    connect,
    create_users,
    drop_roles,
    password,
    redis_url,
    run,
    run_simultaneously,
    serving,
    urls_for,
    with_own_users,
)
from support.stores import DATABASE, GIVEN, need, new_database

APP_TARGETS = {"PUNCTUAL_EXTERNAL_TARGETS": "shop.*@shop"}


@pytest.fixture(scope="module")
def files(tmp_path_factory):
    """The permission files, with the user names of this session."""
    folder = tmp_path_factory.mktemp("permissions")
    for path in FILES.iterdir():
        (folder / path.name).write_text(with_own_users(path.read_text()))
    return folder


@pytest.fixture(scope="module")
def databases(files):
    """The URL of a database for each role and for the administrator. The roles are created as in the Compose file."""
    need("PostgreSQL: run script/test", there=GIVEN["DATABASE_URL"])
    with connect(GIVEN["DATABASE_URL"]) as server:
        is_superuser = server.execute("SELECT rolsuper FROM pg_roles WHERE rolname = current_user").fetchone()[0]
    need("a PostgreSQL where roles may be made", there=is_superuser)
    with ExitStack() as last:
        url = last.enter_context(new_database(f"{DATABASE}_permissions"))
        last.callback(drop_roles, url)
        create_users(files, url)
        urls = {"admin": url} | {
            user: make_url(url)
            .set(username=f"{PREFIX}{user}", password=password(user))
            .render_as_string(hide_password=False)
            for user in ("owner", "web", "beat", "worker", "backup")
        }
        run(sys.executable, "-m", "alembic", "upgrade", "head", DATABASE_URL=urls["owner"])
        create_users(files, url)
        yield urls


@pytest.fixture
def separate_databases(databases, files, template):
    """The URLs of a database that no beat uses, because beats would delete its old months immediately."""
    with new_database(f"{DATABASE}_apart", template) as url:
        create_users(files, url)
        yield urls_for(databases, url)


@pytest.fixture(scope="module")
def redis_port(files, tmp_path_factory):
    with serving(files, tmp_path_factory.mktemp("redis")) as port:
        yield port


@pytest.fixture(scope="module")
def brokers(files):
    """The URL of a virtual host for each user and for the user of the tests."""
    broker_url = GIVEN["BROKER_URL"] or ""
    need("RabbitMQ: set TEST_BROKERS to an amqp:// address", there=broker_url.startswith("amqp"))
    need("rabbitmqctl and the right to use it", there=shutil.which("rabbitmqctl"))
    url, vhost = urlsplit(broker_url), f"{PREFIX}vhost"
    ctl = ["rabbitmqctl", "--quiet"]
    result = subprocess.run([*ctl, "add_vhost", vhost], capture_output=True, text=True, check=False)
    need(f"rabbitmqctl that works: {result.stderr}", there=result.returncode == 0)
    users = ("web", "beat", "worker", "flower")
    with ExitStack() as last:
        last.callback(run_simultaneously, *[[*ctl, "delete_user", f"{PREFIX}{user}"] for user in users])
        last.callback(run_simultaneously, [*ctl, "delete_vhost", vhost])
        run(*ctl, "set_permissions", "--vhost", vhost, url.username or "guest", ".*", ".*", ".*")
        run("sh", f"{files}/rabbitmq.sh", **PASSWORDS, VHOST=vhost, QUEUES="default", **APP_TARGETS)
        place = f"{url.hostname}:{url.port or 5672}"
        yield {"admin": url._replace(path=f"/{vhost}").geturl()} | {
            user: url._replace(netloc=f"{PREFIX}{user}:{password(user)}@{place}", path=f"/{vhost}").geturl()
            for user in users
        }


@pytest.fixture(scope="module")
def stores(databases, brokers, files, tmp_path_factory):
    """The URLs that each process gets. `admin` is the user of the tests."""
    with serving(files, tmp_path_factory.mktemp("redis")) as port:
        yield {
            user: {
                "DATABASE_URL": databases[user],
                "REDIS_URL": redis_url(port, user),
                "BROKER_URL": brokers[user],
            }
            for user in ("admin", "web", "beat", "worker")
        }


@pytest.fixture(scope="module")
def closed_url():
    with refusing_url() as url:
        yield url


@pytest.fixture(scope="module")
def stack(stores, engine, databases, closed_url):
    """A complete stack whose processes have their own users. The partitions of one month are missing at its start."""
    with connect(databases["owner"]) as owner:
        owner.execute(f"DROP TABLE runs_{NEXT_MONTH:%Y_%m}, attempts_{NEXT_MONTH:%Y_%m}")
    stack = Stack(os.environ | stores["admin"] | APP_TARGETS, engine)
    stack.env["PUNCTUAL_NOTIFY_WEBHOOK"] = closed_url
    try:
        for name, number in (("web", 1), ("beat", 1), ("beat", 2), ("worker", 1)):
            stack.start(name, number, **stores[name])
        stack.wait_ready()
        yield stack
        stack.stop_all()
    finally:
        stack.close()

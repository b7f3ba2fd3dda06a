"""Newer servers as providers run them: with TLS and client certificates, and without a superuser."""

import os
import subprocess
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass, replace
from pathlib import Path

import psycopg
from sqlalchemy import make_url
from support.ports import free_port

from deploy.server import supervisor
from deploy.server.locations import ROOT
from deploy.server.stores import embedded_postgres, postgres_tools
from drill import programs, redis_cluster, servers

RABBITMQ_SETTINGS = """\
default_queue_type = quorum
deprecated_features.permit.transient_nonexcl_queues = false
listeners.ssl.local = 127.0.0.1:{port}
ssl_options.cacertfile = {folder}/ca.crt
ssl_options.certfile = {folder}/host.crt
ssl_options.keyfile = {folder}/host.key
ssl_options.verify = verify_peer
ssl_options.fail_if_no_peer_cert = true
"""
REDIS_TLS = """\
tls-port {port}
tls-ca-cert-file {folder}/ca.crt
tls-cert-file {folder}/host.crt
tls-key-file {folder}/host.key
tls-replication yes
"""
SENTINEL_SETTINGS = """\
requirepass watch
sentinel resolve-hostnames yes
sentinel announce-hostnames yes
sentinel monitor main localhost {port} 1
sentinel auth-pass main a/b
"""


def certificates(folder: Path) -> str:
    """Create an authority and a certificate for `localhost`, which clients use too. Return the options for a URL."""
    new = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes"
    new += " -subj /CN={0} -keyout {0}.key -out {0}.crt"
    signed = " -CA ca.crt -CAkey ca.key -addext subjectAltName=DNS:localhost -addext basicConstraints=CA:FALSE"
    if not (folder / "host.crt").exists():
        for command in (new.format("ca") + " -addext keyUsage=keyCertSign", new.format("host") + signed):
            subprocess.run(command.split(), cwd=folder, check=True, capture_output=True)
    return f"ssl_certfile={folder}/host.crt&ssl_keyfile={folder}/host.key&ssl_ca_certs={folder}/ca.crt"


@dataclass(frozen=True, kw_only=True)
class Endpoint:
    """A server's URL with TLS, its URL without, and the environment for its command line."""

    url: str
    plain_url: str = ""
    env: Mapping[str, str] | None = None


def rabbitmq_program(version: str) -> tuple[Path, str]:
    """Return the start script of a minor version, and a PATH with its Erlang. May raise StartError."""
    if version == "4.2":
        erlang = programs.conda("rabbitmq-server=4.2")
        scripts = erlang.parent / "lib/rabbitmq/sbin"
    else:
        root = programs.debian("rabbitmq-server", "unstable")
        [erlang], [scripts] = root.glob("usr/lib/erlang/erts-*/bin"), root.glob("usr/lib/rabbitmq/lib/*/sbin")
        if f"-{version}." not in scripts.parent.name:
            raise supervisor.StartError(f"Debian unstable has {scripts.parent.name}: test and pin that version")
    return scripts / "rabbitmq-server", os.pathsep.join([str(scripts), str(erlang), os.environ["PATH"]])


@contextmanager
def rabbitmq(folder: Path, version: str, settings: str = "") -> Iterator[Endpoint]:
    (script, path), options = rabbitmq_program(version), certificates(folder)
    port, tls_port, mapper = (free_port() for _ in range(3))
    settings += RABBITMQ_SETTINGS.format(port=tls_port, folder=folder)
    epmd, node = servers.rabbitmq_programs(folder / "rabbitmq", port, mapper, settings=settings)
    env = {**node.env, "PATH": path, "RABBITMQ_SERVER_ADDITIONAL_ERL_ARGS": "-rabbit channel_tick_interval 1000"}
    with (
        servers.running(servers.Store(replace(epmd, env=env), lambda: servers.is_listening(mapper))),
        servers.running(
            servers.Store(
                replace(node, argv=[str(script)], env=env),
                lambda: servers.accepts_channels(port) and servers.is_listening(tls_port),
            )
        ),
    ):
        yield Endpoint(url=f"amqps://localhost:{tls_port}//?{options}", plain_url=f"amqp://127.0.0.1:{port}//", env=env)


@contextmanager
def redis_with_tls(folder: Path, program: Path | None = None) -> Iterator[Endpoint]:
    port, options = free_port(), certificates(folder)
    with redis_cluster.server(folder / "tls", REDIS_TLS.format(port=port, folder=folder), program) as server:
        yield Endpoint(url=f"rediss://localhost:{port}/0?{options}", plain_url=server.url)


@contextmanager
def sentinel(folder: Path, program: Path | None = None) -> Iterator[Endpoint]:
    """Run a master and a Sentinel with TLS and different passwords."""
    master, port, options = free_port(), free_port(), certificates(folder)
    watching = REDIS_TLS.format(port=port, folder=folder) + SENTINEL_SETTINGS.format(port=master)
    with (
        redis_cluster.server(
            folder / "master", REDIS_TLS.format(port=master, folder=folder) + "requirepass a/b\n", program
        ),
        redis_cluster.server(folder / "sentinel", watching, program, "--sentinel"),
    ):
        yield Endpoint(url=f"rediss-sentinel://:a%2Fb@localhost:{port}/main/0?sentinel_password=watch&{options}")


@contextmanager
def managed_database(folder: Path, version: int) -> Iterator[tuple[servers.Store, str]]:
    """Run PostgreSQL with a provider's objects, and create the roles without a superuser. Yield the owner's URL."""
    data, binaries = folder / embedded_postgres.FOLDER, postgres_tools.get("postgres", version).parent
    embedded_postgres._initialise(data, binaries, embedded_postgres.Account.of(data))  # it selects the version
    with servers.database(folder) as (store, url):
        with psycopg.connect(as_user(url, "postgres")) as provider:
            provider.execute(f"""
                CREATE ROLE customer LOGIN CREATEROLE CREATEDB; ALTER DATABASE {servers.DATABASE} OWNER TO customer;
                CREATE EXTENSION pg_stat_statements; CREATE EXTENSION pg_buffercache;
                CREATE SCHEMA provider; CREATE TABLE provider.heartbeat ();
                ALTER DATABASE {servers.DATABASE} SET idle_session_timeout = '5s'
            """)
        grant(url)
        with psycopg.connect(as_user(url, "customer")) as customer:
            customer.execute("ALTER ROLE punctual_owner CONNECTION LIMIT 100")  # all processes use it here
        yield store, as_user(url, "punctual_owner")


def grant(url: str) -> None:
    """Apply the permissions file as the provider's customer."""
    psql, file = postgres_tools.find("psql", 15), ROOT / "deploy/permissions/postgresql.sql"
    subprocess.run([psql, "--no-psqlrc", "--quiet", f"--file={file}", as_user(url, "customer")], check=True)


def as_user(url: str, user: str) -> str:
    return make_url(url).set(drivername="postgresql", username=user).render_as_string(hide_password=False)

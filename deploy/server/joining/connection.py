"""Checks whether a machine can use its server, and names the cause if it cannot."""

import os
import socket
from pathlib import Path

import psycopg
import redis
from redis.backoff import NoBackoff
from redis.retry import Retry
from sqlalchemy import make_url

from app.db import connections, schema
from app.errors import Fault
from app.redis import private_authority
from deploy.server.joining.join_file import JoinFile
from deploy.server.stores import database

TIMEOUT = 5
"""Seconds for each step of a check."""

REDIRECTING_VARIABLES = ("PGHOSTADDR", "PGSERVICE")
"""Variables of a project that libpq applies even to a complete URL."""


def database_problem(file: JoinFile, authority: Path) -> Fault | None:
    """Return why the machine cannot use PostgreSQL, and the remedy."""
    if problem := _port_problem(file, file.database_port):
        return problem
    url = make_url(file.urls(authority)["DATABASE_URL"])
    parameters = {**url.get_dialect()().create_connect_args(url)[1], **database.CONNECT_OPTIONS}
    try:
        with psycopg.connect(**parameters) as connection:
            revision = schema.revision(connection.execute)
    except psycopg.Error as exc:
        return _explain(file, file.database_port, connections.reason(exc))
    if revision is None:
        return Fault("the server's database has no tables of Punctual", "Run `punctual doctor` on the server")
    if revision < max(schema.recorded()):
        remedy = "Upgrade the server, or install its release here"
        return Fault("this machine has a newer release than the server", remedy)
    return None


def redis_problem(file: JoinFile, authority: Path) -> Fault | None:
    """Return why the machine cannot use Redis, and the remedy."""
    if problem := _port_problem(file, file.redis_port):
        return problem
    url = file.urls(authority)["BROKER_URL"]
    try:
        with redis.Redis.from_url(url, socket_timeout=TIMEOUT, retry=Retry(NoBackoff(), 0)) as client:
            private_authority.use_in(client)
            client.ping()
    except redis.RedisError as exc:
        return _explain(file, file.redis_port, str(exc))
    return None


def _port_problem(file: JoinFile, port: int) -> Fault | None:
    try:
        socket.create_connection((file.address, port), timeout=TIMEOUT).close()
    except socket.gaierror:
        return Fault(
            f"cannot resolve the server's address {file.address}",
            "Check this machine's DNS, or get a new join file"
            f" with `punctual machines add {file.name} --address HOST` on the server",
        )
    except OSError as exc:
        return Fault(
            f"cannot connect to port {port} of {file.address}: {exc.strerror or 'no answer'}",
            "Check that the server runs without a warning, and that its firewall lets this machine reach the ports"
            f" {file.database_port} and {file.redis_port}",
        )
    return None


def _explain(file: JoinFile, port: int, reason: str) -> Fault:
    """Translate the message of a driver, because neither of them has error codes for a failed connection."""
    renewal = f"Run `punctual machines add {file.name}` on the server, and join with the new file"
    if "certificate" in reason:
        return Fault(
            f"the certificate on port {port} of {file.address} does not belong to this machine's server, or not to"
            " this address",
            f"Check the address. If the server has moved or was set up again: {renewal}",
        )
    if any(text in reason for text in ("pg_hba.conf", "authentication failed", "invalid username", "log in")):
        return Fault(f"the server rejects the login of {file.name}, so the machine was probably removed", renewal)
    remedy = "Run `punctual doctor` on the server"
    if variables := [name for name in REDIRECTING_VARIABLES if os.environ.get(name)]:
        remedy = f"Start Punctual without the variable {variables[0]}"
    return Fault(f"cannot log in on port {port} of {file.address}: {reason.rstrip('.')}", remedy)

"""The users of joined machines in the embedded PostgreSQL and Redis."""

import hashlib
import uuid
from collections.abc import Mapping
from pathlib import Path
from typing import Any

import psycopg
import redis
from psycopg import sql
from psycopg.types.json import Jsonb

from app import json_values
from app.db import rights
from app.enums import Action, Subject, Via
from deploy.server.backups import backup
from deploy.server.folder import data_folder, machine_names
from deploy.server.stores import embedded_postgres, embedded_stores
from deploy.server.supervisor import StartError, data_files

GROUP = "punctual_machines"
"""The role that has the rights of a worker. Each login is a member of it."""

MAX_CONNECTIONS = 60
"""Connections of one machine, so that it cannot block the others. A busy worker and its successor fit."""

REDIS_RIGHTS = "~* &* +@all -@admin -@dangerous"
"""A worker uses the keys and channels of the broker, whose names depend on the queues of tasks."""

# Functions that run as the superuser would find a user's own objects first.
_RESTRICT_PUBLIC = f"""
    REVOKE TEMPORARY ON DATABASE {embedded_postgres.DATABASE} FROM PUBLIC;
    REVOKE CREATE ON SCHEMA public FROM PUBLIC
"""

_ADD_ROWS = """
    INSERT INTO machines (name) SELECT unnest(CAST(%s AS text[]))
    ON CONFLICT (name) DO UPDATE SET is_removed = false, seen_at = NULL WHERE machines.is_removed
    RETURNING name
"""
_REMOVE_ROWS = "UPDATE machines SET is_removed = true WHERE name <> ALL(%s) AND NOT is_removed RETURNING name"

_AUDIT = """
    INSERT INTO audit (at, actor, actor_name, via, action, subject, subject_id, subject_name, before, after)
    VALUES (now(), 'server', 'punctual machines', %s, %s, %s, %s, %s, %s, %s)
"""


def update_database(url: str, passwords: Mapping[str, str]) -> None:
    """Let exactly these machines log in, and end the connections of all others. May raise StartError."""
    try:
        with backup.connection(url) as connection:
            connection.execute("SET lock_timeout = '10s'")
            found = connection.execute("SELECT rolname FROM pg_roles")
            roles = {name for (name,) in found}
            for role in sorted(roles - set(map(machine_names.login, passwords))):
                if role.startswith(machine_names.LOGIN_PREFIX):
                    _drop_login(connection, role)
            with connection.transaction():
                _grant_rights(connection, has_group=GROUP in roles)
                for machine, password in passwords.items():
                    _set_login(
                        connection, machine_names.login(machine), password, exists=machine_names.login(machine) in roles
                    )
                for (machine,) in connection.execute(_REMOVE_ROWS, [list(passwords)]).fetchall():
                    _audit(connection, Action.REVOKE, machine)
                for (machine,) in connection.execute(_ADD_ROWS, [sorted(passwords)]).fetchall():
                    _audit(connection, Action.CREATE, machine)
    except psycopg.Error as exc:
        raise StartError(f"cannot update the logins in PostgreSQL: {exc.diag.message_primary or exc}") from None


def _audit(connection: psycopg.Connection[Any], action: Action, machine: str) -> None:
    """Log a machine as a key, because released clients would reject a new subject. They may expect a UUID too."""
    name = f"machine {machine}"
    key_id = str(uuid.uuid5(uuid.NAMESPACE_OID, name))
    before, after = None, Jsonb({"name": name})
    if action == Action.REVOKE:
        [(now,)] = connection.execute("SELECT now()")
        before, after = Jsonb({"revoked_at": None}), Jsonb({"revoked_at": json_values.format_time(now)})
    connection.execute(_AUDIT, [Via.API.value, action.value, Subject.KEY.value, key_id, name, before, after])


def _drop_login(connection: psycopg.Connection[Any], login: str) -> None:
    role = sql.Identifier(login)
    # committed first, because the worker connects again as soon as its connections end
    connection.execute(sql.SQL("ALTER ROLE {} NOLOGIN").format(role))
    connection.execute("SELECT pg_terminate_backend(pid, 5000) FROM pg_stat_activity WHERE usename = %s", [login])
    connection.execute(sql.SQL("DROP OWNED BY {role}; DROP ROLE {role}").format(role=role))


def _grant_rights(connection: psycopg.Connection[Any], *, has_group: bool) -> None:
    """Grant the rights again, because a restore drops them, and an upgrade adds or removes some."""
    if not has_group:
        connection.execute(f"CREATE ROLE {GROUP}")
    connection.execute(_RESTRICT_PUBLIC)
    connection.execute(f"REVOKE ALL ON ALL TABLES IN SCHEMA public FROM {GROUP}")
    for right in rights.needed("worker", has_shards=False):
        column = sql.SQL("({})").format(sql.Identifier(right.column_name)) if right.column_name else sql.SQL("")
        grant = sql.SQL("GRANT {} {} ON {} TO {}")
        connection.execute(
            grant.format(sql.SQL(right.privilege), column, sql.Identifier(right.name), sql.Identifier(GROUP))
        )


def _set_login(connection: psycopg.Connection[Any], login: str, password: str, *, exists: bool) -> None:
    role = sql.Identifier(login)
    if not exists:
        connection.execute(sql.SQL("CREATE ROLE {} IN ROLE {}").format(role, sql.Identifier(GROUP)))
    # hashed here, because PostgreSQL logs a statement that fails
    verifier = connection.pgconn.encrypt_password(password.encode(), login.encode(), b"scram-sha-256").decode()
    change = sql.SQL("ALTER ROLE {} LOGIN CONNECTION LIMIT {} PASSWORD {}")
    connection.execute(change.format(role, MAX_CONNECTIONS, verifier))


def update_redis(data: Path, passwords: Mapping[str, str]) -> None:
    """Let exactly these machines log in, and end the connections of all others. May raise StartError."""
    rules = {}
    for machine, password in passwords.items():
        rules[machine_names.login(machine)] = f"on #{hashlib.sha256(password.encode()).hexdigest()} {REDIS_RIGHTS}"
    _store_redis_users(data / data_folder.REDIS / "redis.conf", rules)
    url = embedded_stores.redis_urls(data)["REDIS_URL"]
    try:
        with redis.Redis.from_url(url, socket_timeout=5, decode_responses=True) as client:
            for user in client.execute_command("ACL", "USERS"):
                if user.startswith(machine_names.LOGIN_PREFIX) and user not in rules:
                    client.acl_deluser(user)
            for user, rule in rules.items():
                client.execute_command("ACL", "SETUSER", user, "resetpass", *rule.split())
    except redis.RedisError as exc:
        raise StartError(f"cannot update the logins in Redis: {exc}") from None


def _store_redis_users(file: Path, rules: Mapping[str, str]) -> None:
    """Replace the users in the file that Redis reads if it is restarted."""
    lines = file.read_text(encoding="utf-8").splitlines()
    kept = [line for line in lines if not line.startswith(f"user {machine_names.LOGIN_PREFIX}")]
    users = [f"user {user} {rule}" for user, rule in rules.items()]
    data_files.write_private_file(file, "".join(f"{line}\n" for line in (*kept, *users)))

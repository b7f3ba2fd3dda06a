"""Migrates revision 0014 to 0100.

This is no script of Alembic, because 0100 was released as the first revision and a released migration never changes.
"""

import re
import secrets
from typing import Any

import psycopg

from app.db import placeholder_texts, schema

REVISION = "0014"

NEW_NAMES = r"task|run|attempt|scheduled_for(?::[^{}]+)?|secret\.[^{}]+"
"""Placeholders that revision 0014 sent unchanged, and that later releases replace."""

FUNCTION_STATEMENT = re.compile(r"^CREATE FUNCTION .*?\$\$;$|^REVOKE .*?;$", re.DOTALL | re.MULTILINE)

NOTE = (
    "completed tasks, audit entries and revoked keys of this database are kept until you set PUNCTUAL_EXPIRE_HISTORY."
    " See docs/upgrading.md"
)


def upgrade(connection: psycopg.Connection[Any]) -> None:
    """Migrate in the caller's transaction, so that an interruption changes nothing."""
    schema.adopt_revision(connection.execute)
    connection.execute((schema.FOLDER / "0014_to_0100.sql").read_bytes())
    source = (schema.FOLDER / "versions/0100_schema.sql").read_text(encoding="utf-8")
    for statement in FUNCTION_STATEMENT.findall(source):
        connection.execute(statement)
    connection.execute("INSERT INTO signing_key VALUES (%s)", [secrets.token_bytes(32)])
    placeholder_texts.escape_stored(connection, NEW_NAMES)


def is_in_use(execute: schema.Execute) -> bool:
    """Return whether a beat or worker is running. Those of this revision cannot use a later one."""
    [(answer,)] = execute(_IS_IN_USE)
    return bool(answer)


def was_upgraded(execute: schema.Execute) -> bool:
    """Return whether the database once had this revision."""
    [(comment,)] = execute("SELECT obj_description(to_regclass('punctual_version'), 'pg_class')")
    return bool(comment == "Upgraded from revision 0014")


_IS_IN_USE = """
    SELECT EXISTS (SELECT FROM nodes WHERE seen_at > now() - interval '10 seconds')
        AND EXISTS (SELECT FROM pg_stat_activity WHERE datname = current_database() AND application_name = 'punctual')
"""

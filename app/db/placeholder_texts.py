"""Escapes the stored texts that a release turns into placeholders, so that calls keep sending them.

This is no script of Alembic. The revisions that added these placeholders are released, and a later one could not tell
a text from a placeholder.
"""

import re
from typing import Any

import psycopg
from psycopg import sql
from psycopg.types.json import Jsonb

SHIFTS = r"(?:scheduled|planned)_for[+-][0-9]{1,3}(?:min|h|d|w|mo|y|(?:minute|hour|day|week|month|year)s?)(?::[^{}]+)?"

LAST_SUCCESS = (
    r"last_success\.(?:result(?:\.[^{}]+|:excerpt)?"
    r"|planned_for(?:[+-][0-9]{1,3}(?:min|h|d|w|mo|y|(?:minute|hour|day|week|month|year)s?))?(?::[^{}]+)?)"
)

UNDERSCORE = "{{scheduled_for:_}}"
"""A placeholder that every release replaces by `_`. The text around it is no placeholder, because they do not nest."""

NEW_NAMES = {
    "0113": r"caused_by\.(?:run|task|state|error|result(?:\.[^{}]+)?)",
    "0122": r"planned_for(?::[^{}]+)?",
    "0130": SHIFTS,
    "0156": LAST_SUCCESS,
}
"""The placeholders that were texts before a revision."""


def escape_stored(connection: psycopg.Connection[Any], names: str) -> None:
    """Escape tasks, their runs and their versions. Call it in the transaction that changes the revision."""
    for table in map(sql.Identifier, ("tasks", "runs")):
        rows = connection.execute(sql.SQL(_FIND_CALLS).format(table), [_pattern(names)]).fetchall()
        values = [(_escape_column(args, names), _escape_column(kwargs, names), id_) for id_, args, kwargs in rows]
        update = sql.SQL("UPDATE {} SET args = %s, kwargs = %s WHERE id = %s").format(table)
        connection.cursor().executemany(update, values)
    [(has_versions,)] = connection.execute("SELECT to_regclass('task_versions') IS NOT NULL")
    if has_versions:
        _escape_versions(connection, names)


def escape(value: Any, names: str) -> Any:
    """Escape all strings but the keys of objects, in which nothing is replaced."""
    if isinstance(value, dict):
        return {key: escape(inner, names) for key, inner in value.items()}
    if isinstance(value, list):
        return [escape(inner, names) for inner in value]
    if isinstance(value, str) and names in {SHIFTS, LAST_SUCCESS}:
        # even a release without these placeholders sends this form as the original text
        return re.sub(_pattern(names), lambda text: text[0].replace("_", UNDERSCORE, 1), value)
    if isinstance(value, str):
        return re.sub(_pattern(names), r"{{literal:\1}}", value)
    return value


def _pattern(names: str) -> str:
    """Return a regular expression that both Python and PostgreSQL understand."""
    return r"\{\{((?:literal:)*(?:url:|json:)?(?:" + names + r"))\}\}"


def _escape_column(value: Any, names: str) -> Jsonb | None:
    return None if value is None else Jsonb(escape(value, names))


def _escape_versions(connection: psycopg.Connection[Any], names: str) -> None:
    for task_id, version, *columns in connection.execute(_FIND_VERSIONS, [_pattern(names)]).fetchall():
        for fields in columns:
            for name in fields.keys() & {"args", "kwargs"}:
                fields[name] = escape(fields[name], names)
        connection.execute(_UPDATE_VERSION, [*map(Jsonb, columns), task_id, version])


# A run may have its own arguments, and can be executed again unless it has succeeded.
_FIND_CALLS = """
    SELECT id, args, kwargs FROM {}
    WHERE target IN ('http.request', 'shell.run') AND state <> 'succeeded' AND concat(args, kwargs) ~ %s
    FOR UPDATE
"""

_FIND_VERSIONS = """
    SELECT task_id, version, definition, replacement FROM task_versions
    WHERE definition ->> 'target' IN ('http.request', 'shell.run') AND concat(definition, replacement) ~ %s
"""

_UPDATE_VERSION = "UPDATE task_versions SET definition = %s, replacement = %s WHERE task_id = %s AND version = %s"

"""The database rights that each kind of process needs, and whether the current user has them.

They are read from the lists in `deploy/permissions/postgresql.sql`, so that granted and required rights cannot differ.
"""

import json
import re
from collections.abc import Iterator
from functools import cache
from pathlib import Path
from typing import NamedTuple

from sqlalchemy import text
from sqlalchemy.orm import Session

from app.db import shards
from punctual.text import wording

FILE = Path(__file__).parents[2] / "deploy/permissions/postgresql.sql"

MAX_NAMED = 5
"""Maximum number of missing rights that a message names."""


class Right(NamedTuple):
    """A privilege on a table, on one of its columns, or on a function."""

    privilege: str
    name: str
    column_name: str | None = None


@cache
def needed(process: str, *, has_shards: bool) -> tuple[Right, ...]:
    """Return the rights of `web`, `beat` or `worker`."""
    script = FILE.read_text(encoding="utf-8")
    lists = ["rights", "function_rights"]
    if has_shards:
        lists.append("shard_rights")
    rights: list[Right] = []
    for name in lists:
        rights.extend(_read_list(script, name, process))
    return tuple(rights)


def _read_list(script: str, name: str, process: str) -> Iterator[Right]:
    end = script.index(f") AS {name} (")
    rows = script[script.rindex("(VALUES", 0, end) : end]
    rows = re.sub(r"'\s+'", "", rows)  # SQL joins a text that continues on the next line
    for role, table, granted in re.findall(r"\('punctual_(\w+)', '(\w+)', '([^']+)'\)", rows):
        if role != process:
            continue
        for privilege, columns in re.findall(r"([A-Z]+)(?: \(([^()]*)\))?", granted):
            if not columns:
                yield Right(privilege, table)
            for column in re.findall(r"\w+", columns):
                yield Right(privilege, table, column)


def problem(session: Session, process: str) -> str | None:
    """Return a sentence that names the missing rights of the current user, or None.

    Missing objects are skipped, because the next release may have dropped them.
    """
    rights = [right._asdict() for right in needed(process, has_shards=shards.count() > 1)]
    missing = session.scalars(_FIND_MISSING, {"rights": json.dumps(rights)}).all()
    if not missing:
        return None
    listed = wording.listing(missing, MAX_NAMED, before_rest=", and ")
    return f"the database user lacks {listed}. Apply deploy/permissions/postgresql.sql after the migration"


_FIND_MISSING = text("""
    SELECT privilege || ' on ' || concat_ws('.', name, column_name)
    FROM json_to_recordset(CAST(:rights AS json)) AS needed (privilege text, name name, column_name name)
    WHERE NOT CASE
        WHEN privilege = 'EXECUTE' THEN (
            SELECT bool_and(has_function_privilege(oid, privilege)) FROM pg_proc
            WHERE proname = name AND pronamespace = to_regnamespace(current_schema())
        )
        WHEN column_name IS NOT NULL THEN (
            SELECT has_column_privilege(attrelid, attnum, privilege) FROM pg_attribute
            WHERE attrelid = to_regclass(name) AND attname = column_name
        )
        ELSE has_table_privilege(to_regclass(name), privilege)
    END
""")

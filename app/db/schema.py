"""The revision of a database, which of its objects are Punctual's, and whether they match that revision.

`alembic/schemas/` records what each revision changes. The database may also contain objects of other apps.
"""

import json
import re
from collections.abc import Callable, Collection, Iterable, Mapping
from functools import cache
from pathlib import Path
from typing import Any, NamedTuple

from punctual.text import wording

Execute = Callable[[Any], Iterable[Any]]
"""Executes the text of a statement and returns its rows, with psycopg or SQLAlchemy."""

Objects = Mapping[str, str]
"""Definitions by kind and name, such as `{"column tasks.name": "text NOT NULL"}`."""

FOLDER = Path(__file__).parents[2] / "alembic"

VERSION_TABLE = "punctual_version"

OLD_VERSION_TABLE = "alembic_version"
"""The version table up to revision 0100. A table of this name may also belong to another app."""

CREATE_VERSION_TABLE = """
    CREATE TABLE IF NOT EXISTS punctual_version (version_num varchar(32) CONSTRAINT punctual_version_pkc PRIMARY KEY)
"""

MAX_NAMED = 10
"""Maximum number of differences that a message names."""


class Refusal(NamedTuple):
    """Why a database cannot be migrated or restored, and how to change that."""

    text: str
    remedy: str

    def __str__(self) -> str:
        return f"{self.text}. Nothing was changed. {self.remedy}"


def search_path_problem(execute: Execute) -> Refusal | None:
    """Return why no tables may be created, or None. The functions of the released migrations name `public`."""
    [(current, user, may_use)] = execute(_FIND_SCHEMA)
    if current == "public":
        return None
    if current is None and may_use is False:
        remedy = f"Let the database's owner run `GRANT USAGE, CREATE ON SCHEMA public TO {user}`"
        return Refusal(f"the database user {user} may not use the schema public", remedy)
    text = f"only the schema public is supported, but the search path selects {current or 'none'}"
    return Refusal(text, "Set search_path to public, or give Punctual its own database")


def version_table(execute: Execute) -> str | None:
    """Return the table with Punctual's revision, or None if the database was never migrated."""
    [(has_new, has_old)] = execute(_FIND_VERSION_TABLES)
    if has_new:
        return VERSION_TABLE
    if has_old:
        return OLD_VERSION_TABLE
    return None


def revision(execute: Execute) -> str | None:
    """Return the revision of the database, or None if it was never migrated."""
    table = version_table(execute)
    rows = execute(f"SELECT version_num FROM {table}") if table else ()  # noqa: S608 - a constant
    return max((row[0] for row in rows), default=None)


def adopt_revision(execute: Execute) -> None:
    """Copy the revision from the old version table.

    At revision 0100 that table stays, because the migration of release 0810e51 reads it at each start.
    """
    if version_table(execute) == OLD_VERSION_TABLE:
        execute(CREATE_VERSION_TABLE)
        execute("INSERT INTO punctual_version SELECT max(version_num) FROM alembic_version")
        if revision(execute) == "0014":
            execute("DROP TABLE alembic_version")


@cache
def recorded() -> dict[str, Objects]:
    """Return the objects of each revision, the oldest first."""
    revisions: dict[str, Objects] = {}
    objects: dict[str, str] = {}
    for path in sorted(FOLDER.glob("schemas/*.json")):
        changed = objects | json.loads(path.read_text(encoding="utf-8"))
        revisions[path.stem] = objects = {name: text for name, text in changed.items() if text is not None}
    return revisions


def names(objects: Objects, kind: str) -> list[str]:
    """Return the names of the objects of one kind, such as `table` or `function`."""
    return [name.removeprefix(f"{kind} ") for name in objects if name.startswith(f"{kind} ")]


def has_table(objects: Objects, table: str) -> bool:
    """Return whether a table belongs to these objects, also as the partition of a month or as the version table."""
    parent = re.sub(r"_\d{4}_\d{2}$", "", table)
    return table == VERSION_TABLE or f"table {table}" in objects or "PARTITION BY" in objects.get(f"table {parent}", "")


def table_of(name: str, definition: str) -> str | None:
    """Return the table that an object is or belongs to. A function has none."""
    kind, _, own_name = name.partition(" ")
    if kind == "function":
        return None
    if kind == "index":
        return definition.partition(" ON ")[2].partition(" ")[0]
    return own_name.partition(".")[0]


def describe(execute: Execute, tables: Iterable[str] = (".*",)) -> dict[str, str]:
    """Return the functions of the database and the objects of these tables. It needs no permissions."""
    return {row[0]: row[1] for row in execute(_DESCRIBE.format(tables="|".join(tables)))}


def differences(execute: Execute, number: str, without: Collection[str] = ()) -> list[str]:
    """Return how the database differs from a recorded revision, apart from the tables in `without`.

    Operators may add indexes and optional columns. Changes of the next revision are accepted too, because a migration
    that builds an index concurrently commits in steps, and may have been interrupted.
    """
    expected = {name: text for name, text in recorded()[number].items() if table_of(name, text) not in without}
    following = next((objects for later, objects in recorded().items() if later > number), expected)
    actual = describe(execute, names(expected, "table"))
    accepted = (expected, following) if number >= "0100" else (expected,)
    found = [
        f"{name} differs" if name in actual else f"{name} is missing"
        for name in sorted(expected, key=lambda name: not name.startswith("table "))
        if comparable(actual.get(name)) not in {comparable(objects.get(name)) for objects in accepted}
    ]
    required = [name for name, text in actual.items() if name.startswith("column ") and text.endswith("NOT NULL")]
    return found + [f"{name} is unknown" for name in required if all(name not in objects for objects in accepted)]


def mismatch(execute: Execute, number: str, without: Collection[str] = ()) -> str | None:
    """Return a sentence that names the differences from a recorded revision, or None if there are none."""
    found = differences(execute, number, without)
    return f"the schema differs from revision {number}: {shorten(found)}. See docs/upgrading.md" if found else None


def shorten(items: list[str]) -> str:
    """List the first items for a message, and count the others."""
    return wording.listing(items, MAX_NAMED, before_rest=", and ")


def pending_migration(execute: Execute) -> str | None:
    """Return a sentence if the revision is older than this release's. Return None also if the user may not read it."""
    head = max(recorded())
    [(_, may_read)] = execute(_FIND_STATE)
    if not may_read:
        return None
    number = revision(execute)
    if number is None or number < head:
        return f"the database is not migrated to revision {head}. Run `alembic upgrade head`"
    return None


def problem(execute: Execute) -> str | None:
    """Return why this release cannot use the database, or None. A newer revision supports the release before it."""
    if pending := pending_migration(execute):
        return pending
    head = max(recorded())
    message = mismatch(execute, head)
    if message is None:
        return None
    # read after the objects, so that a migration that commits in between counts as newer
    [(is_migrating, may_read)] = execute(_FIND_STATE)
    if may_read and (is_migrating or revision(execute) != head):
        return None
    return message


def comparable(definition: str | None) -> str | None:
    """Remove casts and parentheses, because PostgreSQL prints them differently after a restore or an upgrade."""
    return definition and re.sub(r"::[a-z ]+(\[\])?|[() ]", "", definition)


_FIND_SCHEMA = """
    SELECT current_schema(), quote_ident(current_user), has_schema_privilege(to_regnamespace('public'), 'USAGE')
"""

_FIND_VERSION_TABLES = """
    SELECT to_regclass('punctual_version') IS NOT NULL,
        to_regclass('alembic_version') IS NOT NULL AND to_regclass('uq_runs_task_slot') IS NOT NULL
"""

_FIND_STATE = """
    SELECT
        EXISTS (
            SELECT FROM pg_stat_activity WHERE datname = current_database() AND application_name = 'punctual-migration'
        ),
        has_table_privilege(coalesce(to_regclass('punctual_version'), to_regclass('alembic_version')), 'SELECT')
            IS NOT false
"""

# From PostgreSQL 18 on, NOT NULL is also a constraint of the type `n`.
_DESCRIBE = r"""
    WITH own AS MATERIALIZED (
        SELECT oid, relname, relispartition FROM pg_class
        WHERE relnamespace = current_schema()::regnamespace AND relkind IN ('r', 'p')
            AND relname ~ '^({tables})$' AND relname !~ '_\d+_\d+$|^(alembic|punctual)_version$'
    )
    SELECT 'table ' || relname,
        CASE WHEN relispartition THEN 'PARTITION' ELSE coalesce('PARTITION BY ' || pg_get_partkeydef(oid), '') END
    FROM own
    UNION ALL
    SELECT 'column ' || relname || '.' || attname, concat_ws(
        ' ',
        format_type(atttypid, atttypmod),
        CASE WHEN attnotnull THEN 'NOT NULL' END,
        'DEFAULT ' || pg_get_expr(adbin, adrelid),
        CASE WHEN attidentity <> '' THEN 'IDENTITY' END
    )
    FROM own
    JOIN pg_attribute ON attrelid = own.oid AND attnum > 0 AND NOT attisdropped AND NOT relispartition
    LEFT JOIN pg_attrdef ON adrelid = own.oid AND adnum = attnum
    UNION ALL
    SELECT 'constraint ' || relname || '.' || conname, replace(pg_get_constraintdef(c.oid), ' NOT VALID', '')
    FROM own JOIN pg_constraint c ON conrelid = own.oid AND contype <> 'n' AND NOT relispartition
    UNION ALL
    SELECT 'index ' || indexrelid::regclass, regexp_replace(pg_get_indexdef(indexrelid), ' ON (ONLY )?[^.]+\.', ' ON ')
    FROM own JOIN pg_index ON indrelid = own.oid AND indisvalid AND NOT indisprimary AND NOT relispartition
    UNION ALL
    SELECT 'trigger ' || relname || '.' || tgname, pg_get_triggerdef(t.oid, true)
    FROM own JOIN pg_trigger t ON tgrelid = own.oid AND NOT tgisinternal AND tgenabled <> 'D'
    UNION ALL
    SELECT 'function ' || proname || '(' || oidvectortypes(proargtypes) || ')',
        left(encode(sha256(convert_to(regexp_replace(prosrc, '--[^\n]*|\s', '', 'g'), 'UTF8')), 'hex'), 16)
    FROM pg_proc
    WHERE pronamespace = current_schema()::regnamespace
        AND NOT EXISTS (SELECT FROM pg_depend WHERE classid = pg_proc.tableoid AND objid = oid AND deptype = 'e')
"""

"""Distinguishes Punctual's tables from those of other apps that have the same names.

Releases up to 0.7.0 adopted such a table if their migration used `CREATE TABLE IF NOT EXISTS`.
"""

import re
from collections.abc import Collection
from functools import cache
from typing import NamedTuple

from app.db import schema
from app.db.schema import Execute, Objects

KINDS = {"v": "view", "m": "view", "i": "index", "I": "index", "S": "sequence", "c": "type"}
"""The words for `pg_class.relkind`. All others are tables."""

MONTH_SUFFIX = re.compile(r"_(\d{4}_\d{2})$")

# The SQL function `is_month_partition` makes the same decision, but old revisions lack it.
LIST_MONTHS = r"""
    SELECT month.relname FROM pg_class AS month
    JOIN pg_class AS parent ON parent.relname = left(month.relname, -8)::name
        AND parent.relnamespace = month.relnamespace AND parent.relkind = 'p'
    WHERE month.relnamespace = current_schema()::regnamespace AND month.relkind = 'r'
        AND month.relname ~ '^(runs|attempts|output)_\d{4}_\d{2}$' AND CASE
            WHEN month.relispartition THEN pg_partition_root(month.oid) = parent.oid
            ELSE (SELECT pg_get_constraintdef(oid) FROM pg_constraint WHERE conrelid = month.oid AND contype = 'p')
                = (SELECT pg_get_constraintdef(oid) FROM pg_constraint WHERE conrelid = parent.oid AND contype = 'p')
                AND NOT EXISTS (
                    SELECT attname, atttypid FROM pg_attribute
                    WHERE attrelid = month.oid AND NOT attisdropped AND attname NOT IN ('held', 'pack_id')
                    EXCEPT SELECT attname, atttypid FROM pg_attribute WHERE attrelid = parent.oid
                )
        END
"""
"""Lists Punctual's partitions of months. A detached one is known by the primary key and the columns of its parent.

No migration changes a detached month, so it may still have the columns `held` and `pack_id` of revision 0014.
"""


class Relation(NamedTuple):
    """A table, view, index, sequence or composite type. They share one namespace."""

    kind: str
    table: str | None
    """The table of an index, or the parent of a partition."""
    owner: str
    may_alter: bool


def relations(execute: Execute) -> dict[str, Relation]:
    """Return the relations of all apps in Punctual's schema, by name."""
    found = {}
    for name, kind, table, owner, may_alter in execute(_LIST_RELATIONS):
        found[name] = Relation(KINDS.get(kind, "table"), table, owner, may_alter)
    return found


def own_tables(execute: Execute, revision: str) -> set[str]:
    """Return the existing tables and partitions that have Punctual's names, except the months of other apps."""
    tables = {*schema.names(schema.recorded()[revision], "table"), schema.VERSION_TABLE}
    return (tables & relations(execute).keys()) | {name for (name,) in execute(LIST_MONTHS)}


@cache
def adoptable_tables() -> frozenset[str]:
    """Return the tables for which a migration accepts an existing one."""
    scripts = "".join(path.read_text(encoding="utf-8") for path in schema.FOLDER.glob("versions/*.py"))
    return frozenset(re.findall(r"CREATE TABLE IF NOT EXISTS (\w+)", scripts))


def is_unchanged(execute: Execute, revision: str, table: str) -> bool:
    """Return whether a table has the columns and constraints of a revision. Operators may add optional columns."""
    prefixes = (f"table {table} ", f"column {table}.", f"constraint {table}.pk_")
    return not any(difference.startswith(prefixes) for difference in schema.differences(execute, revision))


def foreign_tables(execute: Execute, revision: str) -> list[str]:
    """Return the names of a revision's tables that stand for an object of another app.

    A table with one of our constraints and most of our columns is ours, even if an operator has changed it. Indexes
    and triggers prove nothing, because migrations have added them to adopted tables.
    """
    objects = schema.recorded()[revision]
    tables = [table for table in schema.names(objects, "table") if objects[f"table {table}"] != "PARTITION"]
    actual, present = schema.describe(execute, tables), relations(execute)
    foreign = []
    for table in sorted(present.keys() & tables):
        columns = [name for name in objects if name.startswith(f"column {table}.")]
        has_most_columns = 2 * len(actual.keys() & columns) > len(columns)
        if not has_most_columns or not _has_own_constraint(objects, actual, table):
            foreign.append(table)
    return foreign


def doubtful_tables(execute: Execute, revision: str) -> list[str]:
    """Return the tables that must not be dropped: foreign ones, and changed ones that may have been adopted."""
    doubtful = set(foreign_tables(execute, revision))
    for table in adoptable_tables() & own_tables(execute, revision):
        if not is_unchanged(execute, revision, table):
            doubtful.add(table)
    return sorted(doubtful)


def adopted_tables(execute: Execute, revision: str) -> list[str]:
    """Return the tables that a backup leaves out. One of ours that has only lost its primary key is not among them."""
    objects = schema.recorded()[revision]
    tables = sorted(adoptable_tables().intersection(foreign_tables(execute, revision)))
    actual = schema.describe(execute, tables)
    adopted = []
    for table in tables:
        parts = {name for name in actual if name.startswith((f"column {table}.", f"constraint {table}."))}
        if not parts or (parts - objects.keys() and not _has_own_constraint(objects, actual, table)):
            adopted.append(table)
    return adopted


def missing_tables(execute: Execute, revision: str) -> list[str]:
    """Return the tables that are absent because an adopted one was renamed, or left out of a backup."""
    tables = adoptable_tables().intersection(schema.names(schema.recorded()[revision], "table"))
    return sorted(tables - relations(execute).keys())


def parts_of(objects: Objects, tables: Collection[str]) -> dict[str, str]:
    """Return these tables with their columns, constraints, indexes and triggers."""
    return {name: text for name, text in objects.items() if schema.table_of(name, text) in tables}


def create_table(execute: Execute, revision: str, table: str) -> None:
    """Create a missing table as it is recorded."""
    parts = parts_of(schema.recorded()[revision], [table])
    elements, statements = [], []
    for name, text in parts.items():
        kind, own_name = name.partition(" ")[0], name.rpartition(".")[2]
        if kind == "column":
            elements.append(f'"{own_name}" {text}')
        elif kind == "constraint" and not text.startswith("TRIGGER"):
            elements.append(f"CONSTRAINT {own_name} {text}")
        elif kind in {"index", "trigger"}:
            statements.append(text)
    execute("; ".join([f"CREATE TABLE {table} ({', '.join(elements)})", *statements]))
    if table == "task_terms":  # the only one whose rows follow from another table
        execute("INSERT INTO task_terms SELECT * FROM compute_task_terms(ARRAY(SELECT id FROM tasks))")


def _has_own_constraint(objects: Objects, actual: Objects, table: str) -> bool:
    for name, text in objects.items():
        is_constraint = name.startswith(f"constraint {table}.") and not text.startswith("TRIGGER")
        if is_constraint and schema.comparable(actual.get(name)) == schema.comparable(text):
            return True
    return False


_LIST_RELATIONS = """
    SELECT own.relname, own.relkind::text, other.relname, own.relowner::regrole::text,
        pg_has_role(own.relowner, 'USAGE')
    FROM pg_class AS own
    LEFT JOIN pg_index ON indexrelid = own.oid
    LEFT JOIN pg_inherits ON inhrelid = own.oid AND own.relispartition
    LEFT JOIN pg_class AS other ON other.oid = coalesce(indrelid, inhparent)
    WHERE own.relnamespace = current_schema()::regnamespace
"""

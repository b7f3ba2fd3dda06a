"""Writes the changes of many rows with one UPDATE when a session flushes. The ORM would send one for each row."""

from collections import defaultdict
from collections.abc import Sequence
from functools import cache
from typing import Any

from sqlalchemy import ClauseElement, Update, inspect, update
from sqlalchemy.dialects.postgresql import ARRAY, JSONB
from sqlalchemy.orm import Session
from sqlalchemy.orm.attributes import instance_state, set_committed_value

from app.db import statements

Columns = frozenset[str]


def write_changes(session: Session, *_: object) -> None:
    """Write the rows that have the same changed columns together. The ORM then finds only the others changed."""
    groups: dict[tuple[type, Columns], list[Any]] = defaultdict(list)
    for row in session.dirty:
        if row.is_updated_in_batches:
            groups[type(row), _changed_columns(row)].append(row)
    for (model, columns), rows in groups.items():
        if len(rows) > 1 and columns and columns <= _plain_columns(model):
            _write(session, model, columns, rows)


def _changed_columns(row: Any) -> Columns:
    """Return the columns with new values, or none if one is an SQL expression."""
    changed = []
    values = vars(row)
    for name, stored in instance_state(row).committed_state.items():
        value = values.get(name)
        if isinstance(value, ClauseElement):
            return frozenset()
        if value != stored:
            changed.append(name)
    return frozenset(changed)


def _write(session: Session, model: type, columns: Columns, rows: Sequence[Any]) -> None:
    names = [*_key_columns(model), *columns]
    values = {name: [getattr(row, name) for row in rows] for name in names}
    session.connection().execute(_statement(model, columns), statements.table_values("changed", **values))
    for name in columns:
        for row, value in zip(rows, values[name], strict=True):
            set_committed_value(row, name, value)


@cache
def _plain_columns(model: type) -> Columns:
    """Return the columns whose values can be items of an array."""
    mapper: Any = inspect(model)
    columns = [(name, column) for name, column in mapper.columns.items() if column in mapper.local_table.c.values()]
    return frozenset(name for name, column in columns if not isinstance(column.type, JSONB | ARRAY))


def _key_columns(model: Any) -> list[str]:
    return [column.key for column in model.__table__.primary_key]


@cache
def _statement(model: Any, columns: Columns) -> Update:
    keys = _key_columns(model)
    types = {name: getattr(model, name).type for name in [*keys, *sorted(columns)]}
    changed = statements.parameter_table("changed", **types)
    is_changed = [getattr(model, name) == changed.c[name] for name in keys]
    return update(model).where(*is_changed).values({getattr(model, name): changed.c[name] for name in columns})

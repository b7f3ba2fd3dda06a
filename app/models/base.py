"""The base class of all tables, the mark for the audit log, and conditions that match partial indexes."""

from datetime import datetime, timedelta
from enum import StrEnum
from typing import Any, ClassVar

from sqlalchemy import (
    CheckConstraint,
    ColumnElement,
    DateTime,
    Interval,
    MetaData,
    Text,
    literal_column,
)
from sqlalchemy.dialects.postgresql import JSONB
from sqlalchemy.orm import DeclarativeBase

from app import enums
from app.messages import SYSTEM_PREFIX

JSON = dict[str, Any]
OPEN_STATES = ", ".join(f"'{state}'" for state in sorted(enums.OPEN))
IN_USE_STATES = ", ".join(f"'{state}'" for state in sorted(enums.IN_USE))
UNSUCCESSFUL_STATES = ", ".join(f"'{state}'" for state in sorted(enums.UNSUCCESSFUL))


class Base(DeclarativeBase):
    """Names all constraints, so that migrations can refer to them, and uses time zones for all times."""

    is_updated_in_batches: ClassVar[bool] = False
    """See `app.db.batched_updates`. Lock such rows before changing them, because they are written in any order."""

    metadata = MetaData(
        naming_convention={
            "ix": "ix_%(table_name)s_%(column_0_N_name)s",
            "uq": "uq_%(table_name)s_%(column_0_N_name)s",
            "ck": "ck_%(table_name)s_%(constraint_name)s",
            "pk": "pk_%(table_name)s",
        }
    )
    type_annotation_map = {  # noqa: RUF012 - SQLAlchemy's own name for it
        datetime: DateTime(timezone=True),
        timedelta: Interval(),
        str: Text(),
        JSON: JSONB(),
        list[Any]: JSONB(),
    }


def audited(field: str | None = None) -> dict[str, Any]:
    """Return the `info` of a column whose values the audit log records. Give `field` if the API has another name.

    The log omits all other columns, because a secret cannot be removed from its chain of hashes.
    """
    return {"audited_as": field}


def audited_columns(model: type[Base]) -> dict[str, str]:
    """Return the columns that are marked as `audited`, with their field names in the API."""
    names = {}
    for column in model.__table__.columns:
        if "audited_as" in column.info:
            names[column.key] = column.info["audited_as"] or column.key
    return names


SYSTEM_TARGET = f"target LIKE '{SYSTEM_PREFIX}%'"


def is_system(rows: Any) -> ColumnElement[bool]:
    """Return the condition that a task, or the task of a run, is a system task.

    The condition is literal SQL with the text of the partial index. Otherwise PostgreSQL would not use that index.
    """
    condition: ColumnElement[bool] = rows.target.op("LIKE", is_comparison=True)(literal_column(f"'{SYSTEM_PREFIX}%'"))
    return condition


def is_in_use(rows: Any) -> ColumnElement[bool]:
    """Return the condition that a task is active or paused, as literals that match the partial indexes."""
    condition: ColumnElement[bool] = rows.state.in_(
        [literal_column(f"'{state}'", Text) for state in sorted(enums.IN_USE)]
    )
    return condition


def is_completed(rows: Any) -> ColumnElement[bool]:
    """Return the condition that a task is completed, as a literal that matches the partial indexes."""
    condition: ColumnElement[bool] = rows.state == literal_column(f"'{enums.TaskState.COMPLETED}'", Text)
    return condition


def one_of(column: str, values: type[StrEnum]) -> CheckConstraint:
    listed = ", ".join(f"'{value}'" for value in values)
    return CheckConstraint(f"{column} IN ({listed})", name=column)

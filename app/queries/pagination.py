"""Pagination by cursor. Unlike with page numbers, new rows do not shift the following pages."""

import base64
import binascii
import json
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from datetime import UTC, datetime
from typing import Any, Generic, TypeVar

import marshmallow as ma
from sqlalchemy import Select, tuple_
from sqlalchemy.orm import InstrumentedAttribute, Session

from app import errors, json_values
from app.models import ApiKey, AuditEntry, Incident, Run, Task

Row = TypeVar("Row", Task, Run, ApiKey, AuditEntry, Incident)

MAX_INTEGER = 2**63 - 1
"""PostgreSQL's largest integer."""


@dataclass(frozen=True, kw_only=True)
class Page(Generic[Row]):
    """A part of a list."""

    items: list[Row]
    next: str | None
    """The cursor of the next page, or None after the last one."""


@dataclass(frozen=True, kw_only=True)
class Order:
    """The sort column of a list. Rows with equal values are sorted by id."""

    column: InstrumentedAttribute[Any]
    ascending: bool
    parse: Callable[[str], Any]
    """Converts the text in a cursor to a value of the column."""


def page(
    session: Session,
    query: Select[Row],
    order: Order,
    key: InstrumentedAttribute[Any],
    limit: int,
    after: str | None,
) -> Page[Row]:
    """Return up to `limit` rows that follow the cursor `after`. Raise Invalid if `after` is not a valid cursor."""
    rows = session.scalars(following(query, order, key, after).limit(limit + 1)).all()
    items = list(rows[:limit])
    if len(rows) <= limit:
        return Page(items=items, next=None)
    return Page(items=items, next=_encode(getattr(items[-1], order.column.key), items[-1].id))


def merge(pages: Sequence[Page[Row]], order: Order, limit: int) -> Page[Row]:
    """Return one page for the pages of all shards. The order must not be by a text, which Python sorts differently."""
    rows = [row for each in pages for row in each.items]
    rows.sort(key=lambda row: (getattr(row, order.column.key), row.id), reverse=not order.ascending)
    items = rows[:limit]
    if len(rows) <= limit and not any(each.next for each in pages):
        return Page(items=items, next=None)
    return Page(items=items, next=_encode(getattr(items[-1], order.column.key), items[-1].id))


def following(query: Select[Row], order: Order, key: InstrumentedAttribute[Any], after: str | None) -> Select[Row]:
    """Return a sorted query for the rows that follow the cursor `after`. May raise Invalid."""
    if after:
        columns, last_position = tuple_(order.column, key), _decode(after, order, key)
        query = query.where(columns > last_position if order.ascending else columns < last_position)
    return query.order_by(*((order.column, key) if order.ascending else (order.column.desc(), key.desc())))


def parse_time(text: str) -> datetime:
    return datetime.fromisoformat(text).astimezone(UTC)


def parse_integer(text: str) -> int:
    number: int = _checked(int(text))
    return number


def _checked(value: Any) -> Any:
    """Raise ValueError if a number is too large for PostgreSQL."""
    if isinstance(value, int) and abs(value) > MAX_INTEGER:
        raise ValueError(value)
    return value


def _encode(value: Any, key: Any) -> str:
    text = value.isoformat() if isinstance(value, datetime) else str(value)
    return base64.urlsafe_b64encode(json.dumps([text, str(key)], ensure_ascii=False).encode()).decode().rstrip("=")


def _decode(cursor: str, order: Order, key: InstrumentedAttribute[Any]) -> tuple[Any, ...]:
    try:
        value, key_text = json.loads(base64.urlsafe_b64decode(cursor + "=" * (-len(cursor) % 4)))
        json_values.check_text(value)
        json_values.check_text(key_text)
        return order.parse(value), _checked(key.type.python_type(key_text))
    except (
        ValueError,
        TypeError,
        AttributeError,
        OverflowError,
        RecursionError,
        binascii.Error,
        ma.ValidationError,
    ) as exc:
        message = "Not a cursor. Use the value of `next` from the previous page."
        raise errors.Invalid(errors={"after": [message]}) from exc

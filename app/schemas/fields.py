"""Strict field types, whose error messages say which values are valid.

Valid values always fit their column. For example, PostgreSQL's text and jsonb cannot store NUL or lone surrogates.
"""
# ruff: noqa: ARG002, RUF012 - marshmallow's own signatures and names

import re
from collections.abc import Iterable
from contextlib import suppress
from datetime import datetime, timedelta
from typing import Any

import marshmallow as ma
from marshmallow import fields, validate

from app import errors, schedules
from app.json_values import check_json, check_text, format_time, seconds_number
from punctual.text import blanks, durations


class Text(fields.String):
    """A string of `low` to `high` characters that PostgreSQL can store. `pattern` must match the whole string."""

    default_error_messages = {"invalid": "Must be a string.", "pattern": "Must match {pattern}."}

    def __init__(self, low: int = 0, high: int | None = None, *, pattern: str | None = None, **options: Any) -> None:
        length = validate.Length(min=low or None, max=high)
        options["validate"] = [length, *options.pop("validate", [])] if low or high else options.pop("validate", None)
        if pattern:
            options["metadata"] = {"pattern": f"^{pattern}$"} | options.get("metadata", {})
        super().__init__(**options)
        self.pattern = re.compile(pattern) if pattern else None

    def _deserialize(self, value: Any, attr: str | None, data: Any, **kwargs: Any) -> str:
        text = super()._deserialize(value, attr, data, **kwargs)
        check_text(text)
        if self.pattern and not self.pattern.fullmatch(text):
            raise self.make_error("pattern", pattern=self.pattern.pattern)
        return text


class VisibleText(Text):
    """A string with a visible character, such as a name or the filter of an action."""

    default_error_messages = {"blank": blanks.RULE}

    def __init__(self, high: int, **options: Any) -> None:
        super().__init__(1, high, **options)

    def _deserialize(self, value: Any, attr: str | None, data: Any, **kwargs: Any) -> str:
        text = super()._deserialize(value, attr, data, **kwargs)
        if blanks.is_blank(text):
            raise self.make_error("blank")
        return text


class Choice(Text):
    """One of several strings."""

    def __init__(self, choices: Iterable[str], **options: Any) -> None:
        one_of = validate.OneOf([str(choice) for choice in choices], error="Must be one of: {choices}.")
        super().__init__(validate=[one_of], **options)


class Integer(fields.Integer):
    """An integer from `low` to `high`. Strings and booleans are invalid."""

    default_error_messages = {"invalid": "Must be an integer."}

    def __init__(self, low: int, high: int, **options: Any) -> None:
        super().__init__(strict=True, validate=validate.Range(min=low, max=high), **options)

    def _validated(self, value: Any) -> int:
        if not isinstance(value, int) or isinstance(value, bool):
            raise self.make_error("invalid", input=value)
        return value


class Boolean(fields.Boolean):
    """A JSON boolean. Strings and numbers are invalid."""

    default_error_messages = {"invalid": "Must be true or false."}

    def _deserialize(self, value: Any, attr: str | None, data: Any, **kwargs: Any) -> bool:
        if not isinstance(value, bool):
            raise self.make_error("invalid", input=value)
        return value


class Number(fields.Float):
    """A JSON number. Strings and booleans are invalid."""

    default_error_messages = {"invalid": "Must be a number."}

    def _validated(self, value: Any) -> float:
        if isinstance(value, bool | str):
            raise self.make_error("invalid", input=value)
        return super()._validated(value)


class Seconds(fields.Field[timedelta]):
    """A duration in seconds, from `low` to `high`."""

    default_error_messages = {
        "invalid": "Must be a number of seconds, or a duration such as 5m or 1h30m.",
        "range": "Must be from {low} to {high} seconds.",
    }

    def __init__(self, low: float, high: float, **options: Any) -> None:
        options["metadata"] = {"type": "number", "minimum": low, "maximum": high} | options.get("metadata", {})
        super().__init__(**options)
        self.low, self.high = low, high

    def _deserialize(self, value: Any, attr: str | None, data: Any, **kwargs: Any) -> timedelta:
        if isinstance(value, str):
            with suppress(ValueError):
                value = durations.parse(value)
        if isinstance(value, bool) or not isinstance(value, int | float):
            raise self.make_error("invalid")
        if not self.low <= value <= self.high:  # also refuses NaN
            raise self.make_error("range", low=self.low, high=self.high)
        return timedelta(seconds=value)

    def _serialize(self, value: timedelta | None, attr: str | None, obj: Any, **kwargs: Any) -> float | None:
        return None if value is None else seconds_number(value)


class Time(fields.DateTime):
    """A time with an offset, as in RFC 3339. Responses use UTC and milliseconds."""

    def _deserialize(self, value: Any, attr: str | None, data: Any, **kwargs: Any) -> datetime:
        try:
            return schedules.parse_time(value)
        except errors.Invalid as exc:
            raise ma.ValidationError(exc.message) from exc

    def _serialize(self, value: datetime | None, attr: str | None, obj: Any, **kwargs: Any) -> str | None:
        return None if value is None else format_time(value)


class ShortList(fields.List[Any]):
    """A list whose validators check its length before its items are read, which takes long for millions."""

    def _deserialize(self, value: Any, attr: str | None, data: Any, **kwargs: Any) -> Any:
        if isinstance(value, list):
            self._validate(value)
        return super()._deserialize(value, attr, data, **kwargs)


class ShortDict(fields.Dict):
    """An object whose validators check its length before its items are read."""

    def _deserialize(self, value: Any, attr: str | None, data: Any, **kwargs: Any) -> Any:
        if isinstance(value, dict):
            self._validate(value)
        return super()._deserialize(value, attr, data, **kwargs)  # type: ignore[no-untyped-call]


class JsonArray(fields.List[Any]):
    """A JSON array with any items."""

    default_error_messages = {"invalid": "Must be an array."}

    def __init__(self, **options: Any) -> None:
        super().__init__(fields.Raw(allow_none=True), validate=check_json, **options)


class JsonObject(fields.Dict):
    """A JSON object with any fields."""

    default_error_messages = {"invalid": "Must be an object."}

    def __init__(self, **options: Any) -> None:
        super().__init__(validate=check_json, **options)

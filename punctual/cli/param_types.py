"""Types of option values, and functions that read JSON files."""

import json
import math
import re
import sys
from collections.abc import Mapping
from datetime import UTC, datetime, timedelta
from typing import Any

import click

from punctual.cli import times, typed_times
from punctual.cli.errors import CliError
from punctual.text import durations, text_files
from punctual.types import Json

ISO_START = re.compile(r"\s*[0-9]{4}")
"""The start of a time that the server reads, such as 2027-01-04T09:00:00+01:00."""


def is_duration(text: str) -> bool:
    try:
        durations.parse(text)
    except ValueError:
        return False
    return True


class ParamType(click.ParamType):  # type: ignore[type-arg]
    """The base of these types. It has no type argument, because click before 8.4 accepts none."""


class Duration(ParamType):
    """Seconds, or a number with a unit: 90, 90s, 5min, 1h30m, 30d, 1w."""

    name = "duration"

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> float:
        try:
            return durations.parse(str(value))
        except ValueError as exc:
            self.fail(str(exc), param, ctx)


class Time(ParamType):
    """A time with an offset, or a local time in the zone of --timezone, of `default_zone` or of this machine."""

    name = "time"

    def __init__(self, *, is_future: bool = True, default_zone: str | None = None) -> None:
        self.is_future, self.default_zone = is_future, default_zone

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> str:
        text = str(value)
        if ctx is None or ctx.resilient_parsing or not text.strip():
            return text
        try:
            zone = times.zone(ctx, self.default_zone)
            time_ = typed_times.parse(text, datetime.now(UTC), zone, is_future=self.is_future)
        except ValueError as exc:
            self.fail(str(exc), param, ctx)
        flag = param.opts[0] if param else "time"
        is_iso = ISO_START.match(text)
        if time_ is None and is_iso:
            return text  # the server validates it
        if time_ is None and (suggestion := typed_times.with_minutes(text)):
            raise CliError(f'{flag}: {text!r} is not a time. Write "{suggestion}", or add am or pm.')
        if time_ is None:
            day = "tomorrow" if self.is_future else "yesterday"
            raise CliError(f'{flag}: {text!r} is not a time. Write monday, "{day} 07:00" or "2027-01-04 07:00".')
        if not (is_iso and ctx.meta.get(times.ZONE)):
            click.echo(f"note: {flag} is {times.exact(time_.isoformat(), self.default_zone)}", err=True)
        return times.FromLocal(time_.isoformat())


class RunTime(Time):
    """The time of a one-time task. A duration stays as it is, because this machine's clock may be wrong."""

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> str:
        text = _without_direction(str(value), is_future=True)
        if is_duration(text):
            return text
        time_ = super().convert(value, param, ctx)
        is_in_words = isinstance(time_, times.FromLocal) and not ISO_START.match(text)
        if is_in_words and datetime.fromisoformat(time_) < datetime.now(UTC):
            self.fail(f"{text!r} has passed. Choose a later time, or use --now.", param, ctx)
        return time_


def _without_direction(text: str, *, is_future: bool) -> str:
    """Return the duration of `in 2h`, `2h ago` or `now`. Other texts stay as they are."""
    if text.strip().lower() == "now":
        return "0s"
    if is_future:
        return re.sub(r"^\s*in ", "", text, flags=re.IGNORECASE)
    return re.sub(r" ago\s*$", "", text, flags=re.IGNORECASE)


class RelativeTime(Time):
    """A time, or a duration relative to now, in the future or in the past."""

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> str:
        duration = _without_direction(str(value), is_future=self.is_future)
        if not is_duration(duration):
            return super().convert(value, param, ctx)
        seconds = DURATION.convert(duration, param, ctx)
        try:
            time_ = datetime.now(UTC) + timedelta(seconds=seconds if self.is_future else -seconds)
        except OverflowError:
            self.fail(f"{value!r} is too far away.", param, ctx)
        return f"{time_:%Y-%m-%dT%H:%M:%S}.{time_.microsecond // 1000:03}Z"


class JsonText(ParamType):
    """A JSON value, of a certain type if one is given."""

    def __init__(self, kind: type | None = None, description: str = "JSON") -> None:
        self.kind = kind
        self.name = self.description = description

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Any:
        if not isinstance(value, str):
            return value
        try:
            parsed = loads(value)
        except (ValueError, RecursionError) as exc:
            self.fail(f"{value!r} is not {self.description}: {exc}", param, ctx)
        if self.kind is not None and not isinstance(parsed, self.kind):
            self.fail(f"{value!r} is not {self.description}.", param, ctx)
        return parsed


class Pair(ParamType):
    """Two texts with a separator between them. The second may have to be JSON."""

    def __init__(self, separator: str, name: str, value_type: ParamType | None = None) -> None:
        self.separator, self.name, self.value_type = separator, name, value_type

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> tuple[str, Any]:
        left, parsed, right = str(value).partition(self.separator)
        if not (left and parsed):
            self.fail(f"{value!r} is not {self.name}.", param, ctx)
        return left, self.value_type.convert(right, param, ctx) if self.value_type else right


DURATION = Duration()
TIME = Time()
RUN_TIME = RunTime()
FUTURE_TIME = RelativeTime(is_future=True)
PAST_TIME = RelativeTime(is_future=False)
OBJECT = JsonText(dict, "a JSON object")
ARRAY = JsonText(list, "a JSON array")
LABEL = Pair(":", "key:value")


class Field(Pair):
    """A field of a task and its value as JSON."""

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> tuple[str, Any]:
        name, text = super().convert(value, param, ctx)
        if "." in name:
            whole = name.partition(".")[0]
            self.fail(f"{name} is a part of {whole}. Set the whole field: '{whole}={{…}}'", param, ctx)
        try:
            return name, loads(text)
        except (ValueError, RecursionError) as exc:
            quoted = f" Write text in double quotes: '{name}=\"{text}\"'" if text.isidentifier() else ""
            self.fail(f"{text!r} is not JSON: {exc}.{quoted}", param, ctx)


FIELD = Field("=", "field=JSON")


class Filter(ParamType):
    """A label in a filter, as the API expects it."""

    name = "key:value"

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> str:
        return ":".join(LABEL.convert(value, param, ctx))


FILTER = Filter()


def loads(text: str) -> Any:
    """Parse JSON as strictly as the API. Raise ValueError, also for numbers such as NaN."""
    value = json.loads(text, parse_constant=_reject_constant, object_pairs_hook=_unique_keys)
    _check(value)
    return value


def _unique_keys(pairs: list[tuple[str, Any]]) -> Json:
    fields: Json = {}
    for key, value in pairs:
        if key in fields:
            raise ValueError(f"the key {key!r} is given twice")
        fields[key] = value
    return fields


def _reject_constant(word: str) -> Any:
    raise ValueError(f"{word} is not valid in JSON")


def _check(value: Any) -> None:
    if isinstance(value, float) and not math.isfinite(value):
        raise ValueError("a number is too large")
    if isinstance(value, str):
        value.encode()  # half of a surrogate pair cannot be encoded
    if isinstance(value, Mapping):
        value = [*value, *value.values()]
    if isinstance(value, list):
        for inner in value:
            _check(inner)


def read_text(path: str, *, max_bytes: int = text_files.MAX_BYTES, has_comments: bool = False) -> str:
    """Read a file, or standard input for `-`."""
    try:
        return text_files.read(
            sys.stdin.buffer if path == "-" else path, max_bytes=max_bytes, has_comments=has_comments
        )
    except text_files.Unreadable as exc:
        raise CliError(f"{path}: cannot be read: {exc}") from None


def read_object(path: str) -> Json:
    """Read a JSON object from a file."""
    try:
        fields = loads(read_text(path, max_bytes=text_files.MIB))
    except (ValueError, RecursionError) as exc:
        raise CliError(f"{path}: invalid JSON: {exc}") from None
    if not isinstance(fields, dict):
        raise CliError(f"{path}: must contain a JSON object")
    return fields

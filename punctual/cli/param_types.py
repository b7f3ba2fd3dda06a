"""Types of option values, and functions that read JSON files."""

import json
import math
import re
import sys
from collections.abc import Mapping
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from typing import Any

import click

from punctual.cli import bare_numbers, meanings, times, typed_times
from punctual.cli.errors import CliError
from punctual.cli.meanings import Meaning
from punctual.text import durations, text_files
from punctual.types import Json

ISO_START = re.compile(r"\s*[0-9]{4}")
"""The start of a time that the server reads, such as 2027-01-04T09:00:00+01:00."""

CLOCK_TOLERANCE = timedelta(minutes=1)
"""A date that has passed by less than this means now."""

POLICIES = ("notify", "retry", "catchup")
"""The fields of a task whose parts --set can name."""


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
        text = bare_numbers.with_hyphens(str(value), datetime.now(UTC))
        if ctx is None or ctx.resilient_parsing or not text.strip():
            return text
        try:
            zone = times.zone(ctx, self.default_zone)
            time_ = typed_times.parse(text, datetime.now(UTC), zone, is_future=self.is_future)
        except ValueError as exc:
            self.fail(str(exc), param, ctx)
        flag = _flag(param)
        is_iso = ISO_START.match(text)
        if time_ is None and is_iso:
            return text  # the server validates it
        if time_ is None and (suggestion := typed_times.with_minutes(text)):
            raise CliError(f'{flag}: {text!r} is not a time. Write "{suggestion}", or add am or pm.')
        if time_ is None:
            day = "tomorrow" if self.is_future else "yesterday"
            raise CliError(f'{flag}: {text!r} is not a time. Write monday, "{day} 07:00" or "2027-01-04 07:00".')
        chosen = self._choose(ctx, flag, text, time_)
        click.echo(f"note: {flag} is {times.exact(chosen, self.default_zone)}", err=True)
        return times.FromLocal(chosen)

    def _choose(self, _ctx: click.Context, _flag: str, _text: str, time_: datetime, /) -> str:
        """Return the meaning of a local time, for types in which it may have several."""
        return time_.isoformat()

    def _explicit(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> str:
        """Replace a number without a unit by a duration or a time. Other texts stay as they are."""
        now = datetime.now(UTC)
        text = bare_numbers.with_hyphens(str(value), now)
        if ctx is None or ctx.resilient_parsing or not (bare_numbers.is_number(text) and is_duration(text)):
            return text
        flag, number = _flag(param), text.strip()
        found = bare_numbers.meanings(flag, number, now)
        if len(found) > 1:
            return meanings.choose(ctx, f"{flag} {number}", found)
        click.echo(f"note: {flag} is {number} seconds {'from now' if self.is_future else 'ago'}", err=True)
        return text


def _flag(param: click.Parameter | None) -> str:
    return param.opts[0] if param else "time"


class RunTime(Time):
    """The time of a one-time task. A duration stays as it is, because this machine's clock may be wrong."""

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> str:
        value = self._explicit(value, param, ctx)
        text = _without_direction(value, is_future=True)
        if is_duration(text):
            return text
        time_ = super().convert(value, param, ctx)
        is_in_words = isinstance(time_, times.FromLocal) and not ISO_START.match(text)
        if is_in_words and datetime.fromisoformat(time_) < datetime.now(UTC):
            self.fail(f"{text!r} has passed. Choose a later time, or use --now.", param, ctx)
        if ctx and not ctx.resilient_parsing and _has_passed(time_):
            later = Meaning("a later run", f"{_flag(param)} and a date in the future", is_mistake=True)
            now = Meaning("an immediate run", "--now")
            meanings.choose(ctx, f"{_flag(param)} {text} has passed, and", [now, later])
        return time_


def _has_passed(text: str) -> bool:
    with suppress(ValueError, TypeError):  # the server rejects a time that is invalid or has no offset
        return datetime.fromisoformat(text) < datetime.now(UTC) - CLOCK_TOLERANCE
    return False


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
        value = self._explicit(value, param, ctx)
        duration = _without_direction(value, is_future=self.is_future)
        if not is_duration(duration):
            return super().convert(value, param, ctx)
        seconds = DURATION.convert(duration, param, ctx)
        try:
            time_ = datetime.now(UTC) + timedelta(seconds=seconds if self.is_future else -seconds)
        except OverflowError:
            self.fail(f"{value!r} is too far away.", param, ctx)
        return f"{time_:%Y-%m-%dT%H:%M:%S}.{time_.microsecond // 1000:03}Z"


class EndTime(RelativeTime):
    """The last time of a period. A day may mean its start or its end."""

    def _choose(self, ctx: click.Context, flag: str, text: str, time_: datetime, /) -> str:
        if not typed_times.is_day(text):
            return time_.isoformat()
        end = typed_times.end_of_day(time_, times.zone(ctx))
        found = [
            Meaning("the start of that day", f'{flag} "{time_:%Y-%m-%d %H:%M}"', time_.isoformat()),
            Meaning("the end of that day", f'{flag} "{end:%Y-%m-%d %H:%M:%S}"', end.isoformat()),
        ]
        return meanings.choose(ctx, f"{flag} {text}", found)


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
RUN_TIME = RunTime()
FUTURE_TIME = RelativeTime(is_future=True)
PAST_TIME = RelativeTime(is_future=False)
FUTURE_END = EndTime(is_future=True)
PAST_END = EndTime(is_future=False)
OBJECT = JsonText(dict, "a JSON object")
ARRAY = JsonText(list, "a JSON array")
LABEL = Pair(":", "key:value")


class Field(Pair):
    """A field of a task and its value as JSON, or a part of a policy, whose text needs no quotes."""

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> tuple[str, Any]:
        name, text = super().convert(value, param, ctx)
        whole, dot, _ = name.partition(".")
        if dot and whole not in POLICIES:
            self.fail(f"{name} is a part of {whole}. Set the whole field: '{whole}={{…}}'", param, ctx)
        try:
            return name, loads(text)
        except (ValueError, RecursionError) as exc:
            if dot and re.fullmatch(r"\w\S*", text) and text.isprintable():
                return name, text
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


def read_text(path: str, *, max_bytes: int = text_files.MAX_BYTES) -> str:
    """Read a file, or standard input for `-`."""
    try:
        return text_files.read(sys.stdin.buffer if path == "-" else path, max_bytes=max_bytes)
    except text_files.Unreadable as exc:
        raise CliError(f"{path}: cannot be read: {exc}") from None


def parse_json(place: str, text: str) -> Any:
    """Parse JSON from a file. Raise CliError with its place."""
    try:
        return loads(text)
    except (ValueError, RecursionError) as exc:
        raise CliError(f"{place}: invalid JSON: {exc}") from None


def read_object(path: str) -> Json:
    """Read a JSON object from a file."""
    fields = parse_json(path, read_text(path, max_bytes=text_files.MIB))
    if not isinstance(fields, dict):
        raise CliError(f"{path}: must contain a JSON object")
    return fields

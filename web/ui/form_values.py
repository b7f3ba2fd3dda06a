"""Conversion between text in form fields and API values: filters, JSON, arguments, local times."""

import json
from collections.abc import Collection, Iterable, Mapping, Sequence
from contextlib import suppress
from datetime import datetime
from typing import Any
from uuid import UUID
from zoneinfo import ZoneInfo

import marshmallow as ma
from werkzeug.datastructures import MultiDict

from app import errors, json_values
from app.schedules import timezones
from punctual.text import blanks
from web.ui import refusals

MAX_SELECTED = 200
"""Maximum number of selected rows that one action changes."""


def filters(schema: ma.Schema, query: Mapping[str, Any], **labels: str) -> tuple[dict[str, Any], list[str]]:
    """Return the valid filters of a query and the errors of the others. Invalid filters are ignored."""
    known_fields = {name: value for name, value in query.items() if name in schema.fields}
    problems = schema.validate(known_fields)
    loaded_fields = schema.load({name: value for name, value in known_fields.items() if name not in problems})
    return dict(loaded_fields), refusals.lines(problems, labels)


def check_action_filters(args: MultiDict[str, str], known: Collection[str]) -> None:
    """Raise Malformed for an unknown, blank or repeated filter, because ignoring it could widen an action."""
    for name, values in args.lists():
        if name not in known:
            raise errors.Malformed(f"There is no filter {name}. Remove it from the address. Nothing was changed.")
        if any(map(blanks.has_blank_key if name == "label" else blanks.is_blank, values)):
            raise errors.Malformed(f"The filter {name} is blank. Fill it in or remove it. Nothing was changed.")
        if name != "label" and len(set(values)) > 1:
            raise errors.Malformed(f"The filter {name} has several values. Give it only once.")


def with_instants(query: Mapping[str, str], zone: str) -> dict[str, str]:
    """Return the filters with `since` and `until` as instants, because browsers send local times."""
    converted = dict(query)
    for name in query.keys() & {"since", "until"}:
        with suppress(errors.Invalid):  # the schema reports it
            converted[name] = parse_local_time(query[name], zone, name) or ""
    return converted


def period(wanted: Mapping[str, Any], zone: str) -> dict[str, str]:
    """Return the texts of the fields for `since` and `until`."""
    return {name: format_local_time(wanted.get(name), zone) for name in ("since", "until")}


def parse_number(text: str, default: float | None) -> Any:
    """Parse a number. Return other text unchanged, so that the schema rejects it with its own message."""
    if not text:
        return default
    for number_type in (int, float):
        try:
            return number_type(text)
        except ValueError:
            continue
    return text


def number_text(value: float | None) -> str:
    return "" if value is None else str(value)


def parse_json(text: str, field: str) -> Any:
    """Parse JSON. Raise Invalid for the field."""
    try:
        return json.loads(text)
    except json.JSONDecodeError as exc:
        raise errors.Invalid(
            errors={field: [f"Must be JSON: {exc.msg}, line {exc.lineno} column {exc.colno}."]}
        ) from exc
    except (ValueError, RecursionError) as exc:
        raise errors.Invalid(errors={field: [f"Must be JSON: {exc}."]}) from exc


def labels(texts: Iterable[str]) -> dict[str, str]:
    """Parse labels such as `team: billing`."""
    pairs = (text.partition(":") for text in texts if text.strip())
    return {key.strip(): value.strip() for key, _, value in pairs}


def selected_ids(texts: Sequence[str]) -> list[UUID]:
    """Return the ids of the rows that were ticked in a list, at most MAX_SELECTED. Invalid ones are ignored."""
    return list(json_values.parse_ids(texts[:MAX_SELECTED]).values())


def parse_local_time(text: str, zone: str, field: str) -> str | None:
    """Convert a local time to an ISO 8601 instant, or None if the text is empty. Raise Invalid for the field."""
    if not text.strip():
        return None
    try:
        local = datetime.fromisoformat(text.strip())
        instant = local if local.tzinfo else timezones.from_local(local, time_zone(zone))
    except (ValueError, OverflowError) as exc:
        raise errors.Invalid(errors={field: ["Must be a date and a time such as 2026-12-24 18:00."]}) from exc
    return instant.isoformat()


def format_local_time(instant: datetime | None, zone: str) -> str:
    """Format an instant for a field with local times."""
    if instant is None:
        return ""
    return timezones.to_local(instant, time_zone(zone)).isoformat(timespec="seconds")


def time_zone(zone: str) -> ZoneInfo:
    """Return the time zone with this name. Raise Invalid if it does not exist."""
    if (name := timezones.find(zone)) is None:
        raise errors.Invalid(errors={"timezone": [f"There is no zone {zone!r}; choose one from the list."]})
    return ZoneInfo(name)

"""The types and defaults of the fields in task files, for the command line, because it imports no server code."""

import json
from datetime import timedelta

import marshmallow as ma

from app import schemas
from app.schemas import fields as strict
from web import openapi
from web.schemas import calendars, limits
from web.schemas.tasks import tasks

HEAD = '''\
"""The types and defaults of the fields in task files. `script/docs generate` writes them from the schemas."""

from typing import Any

# fmt: off'''

KINDS = {"task": schemas.TaskSchema, "calendar": calendars.NewCalendarSchema, "limit": limits.NewLimitSchema}


def module():
    fields = dict(_walk(tasks.ImportedTaskSchema())) | dict(_walk(calendars.ImportedCalendarSchema()))
    schedule = {f"schedule.{name}": field for kind in openapi.SCHEDULES for name, field in kind["properties"].items()}
    texts = [path for path, field in fields.items() if _is_text(field)]
    texts += [path for path, field in schedule.items() if _is_text_in_json_schema(field)]
    durations = [path for path, field in fields.items() if isinstance(field, strict.Seconds)]
    defaults = {kind: {path: _default(field) for path, field in _walk(schema())} for kind, schema in KINDS.items()}
    defaults["task"] |= {path: field["default"] for path, field in schedule.items() if "default" in field}

    lines = [HEAD, "TEXTS = {", *(f'    "{path}",' for path in sorted(texts)), "}"]
    lines += ['"""The fields that contain only text, also as the items of a list or the values of an object."""', ""]
    lines += ["DURATIONS = {", *(f'    "{path}",' for path in sorted(durations)), "}", ""]
    lines.append("DEFAULTS: dict[str, dict[str, Any]] = {")
    for kind, values in defaults.items():
        lines.append(f'    "{kind}": {{')
        lines += [f'        "{path}": {_source(value)},' for path, value in values.items()]
        lines.append("    },")
    lines += ["}", '"""The fields of each kind of entry with their defaults. A required field has None."""', ""]
    return "\n".join(lines)


def _walk(schema, prefix=""):
    for name, field in schema.load_fields.items():
        yield prefix + name, field
        if isinstance(field, ma.fields.Nested):
            yield from _walk(field.schema, f"{prefix}{name}.")


def _is_text(field):
    inner = getattr(field, "inner", None) or getattr(field, "value_field", None) or field
    return isinstance(inner, ma.fields.String)


def _is_text_in_json_schema(field):
    field = field.get("items", field)
    return "string" in field.get("type", ())


def _default(field):
    value = field.load_default() if callable(field.load_default) else field.load_default
    if isinstance(field, ma.fields.Nested) and value:
        return {}  # its parts have their own defaults
    if isinstance(value, timedelta):
        return int(value.total_seconds())
    return field.metadata.get("default") if value is ma.missing else value


def _source(value):
    return repr(value) if isinstance(value, bool | None) else json.dumps(value)

"""The fields of tasks and runs, from their schemas: two pages, and the help of the command line."""

import json
import textwrap
from datetime import timedelta

import marshmallow as ma
from marshmallow import validate

from app import schemas
from app.schemas import fields as strict
from app.schemas import meanings
from manual import markdown

TASKS = """
# Task fields

A task defines which function to call, when to call it, and how to handle failures. Only `target` and `schedule` are
required. The fields are the same in the REST API, the Python client, YAML files and `punctual.schedule`:

```yaml
- name: nightly-report
  target: http.request
  kwargs: {method: POST, url: "https://example.com/report", timeout: 590}
  schedule: {type: cron, expression: "0 9 * * MON-FRI", timezone: Europe/Paris}
  timeout: 10m
  retry: {max_attempts: 3}
```

In the CLI, most fields have [an option](commands.md#punctual-tasks-create), and `--set` sets any other. A
duration is a number of seconds, or a text such as `90s`, `5m` or `1h30m`. A time is RFC 3339 with an offset, such as
`2026-12-24T18:00:00+01:00`. [Schedules](schedules.md) have their own page, and
[Retries, timeouts, overlap and missed runs](../guides/tasks.md) has examples of the policies.
"""

RUNS = """
# Run and incident fields

A run is the execution of a task for one scheduled time (its *slot*), with one or more attempts. `punctual runs show`,
`GET /runs/{run_id}` and the client's `get_run` return these fields. Run lists omit `attempts`, `progress`, `output`,
`args` and `kwargs`. Times are in UTC.

If a run does not do what you expect, look up its [`state`](#state) and [`reason`](#reason), then see
[Troubleshooting](../guides/troubleshooting.md).
"""

TYPES = (
    (strict.Seconds, "duration"),
    (ma.fields.DateTime, "time"),
    (ma.fields.UUID, "UUID"),
    (ma.fields.String, "text"),
    (ma.fields.Boolean, "boolean"),
    (ma.fields.Integer, "integer"),
    (ma.fields.Number, "number"),
    (ma.fields.List, "array"),
    (ma.fields.Dict | ma.fields.Nested, "object"),
    (ma.fields.Raw, "any JSON"),
)
"""The name of each type of field. The first match counts."""

HELP_WIDTH = 88


def tasks_page():
    schema = schemas.TaskDetailSchema()
    writable = dict(_walk(schema.load_fields))
    read_only = {name: field for name, field in _walk(schema.fields) if name not in writable}
    rows = [[f"`{name}`", _type(field), _default(field), _meaning(name, field)] for name, field in writable.items()]
    return markdown.page(
        "app/schemas/tasks.py",
        TASKS,
        "## Fields that you set",
        markdown.table(["field", "type", "default", "meaning"], rows),
        "## Fields that Punctual sets",
        "When you save a task that is valid but probably a mistake, the response also has `warnings`.",
        _response_table(read_only),
        "## Values",
        *_values(writable | read_only),
    )


def runs_page():
    run = dict(_walk(schemas.RunDetailSchema().fields))
    incident = dict(_walk(schemas.IncidentSchema().fields))
    return markdown.page(
        "app/schemas/runs.py",
        RUNS,
        "## Fields",
        _response_table(run),
        "## Values",
        *_values(run),
        "## Incident fields",
        "An [incident](../guides/notifications.md#incidents) is a problem of a task. `punctual incidents` lists them.",
        _response_table(incident),
        *_values(incident),
    )


def help_module():
    """Return the source of the module from which the command line takes its help, because it imports no server code."""
    lines = [
        '"""The help for the fields of a task. `script/docs generate` writes it from app/schemas/tasks.py."""',
        "",
        "# fmt: off",
        "FIELD_HELP = {",
    ]
    for name, field in schemas.TaskSchema().load_fields.items():
        text = _description(name, field)
        if isinstance(field.load_default, str | int | timedelta) and field.load_default:
            text += f" New tasks have {_default(field)}."
        *first_lines, last_line = textwrap.wrap(text, HELP_WIDTH, drop_whitespace=False, break_on_hyphens=False)
        lines.append(f'    "{name}":')
        lines += [f"        {json.dumps(line, ensure_ascii=False)}" for line in first_lines]
        lines.append(f"        {json.dumps(last_line, ensure_ascii=False)},")
    return "\n".join([*lines, "}", ""])


def _walk(fields, prefix=""):
    """Yield each field with its path, and after an object the fields inside it."""
    for name, field in fields.items():
        path = prefix + (field.data_key or name)
        yield path, field
        if isinstance(field, ma.fields.Nested):
            yield from _walk(field.schema.fields, f"{path}.")
        elif isinstance(field, ma.fields.List) and isinstance(field.inner, ma.fields.Nested):
            yield from _walk(field.inner.schema.fields, f"{path}[].")


def _response_table(fields):
    rows = [[f"`{name}`", _type(field), _meaning(name, field)] for name, field in fields.items()]
    return markdown.table(["field", "type", "meaning"], rows)


def _description(name, field):
    remedy = 'Add metadata={"description": "…"} to it in app/schemas'
    return markdown.described(field.metadata.get("description"), f"The field {name}", remedy)


def _meaning(name, field):
    text = _description(name, field)
    if meanings.KEY in field.metadata:
        return f"{text} See [its values](#{name.replace('.', '')})."
    return text


def _choices(field):
    return next((list(check.choices) for check in field.validators if isinstance(check, validate.OneOf)), [])


def _type(field):
    if choices := _choices(field):
        return ", ".join(f"`{choice}`" for choice in choices)
    name = next(name for kind, name in TYPES if isinstance(field, kind))
    if isinstance(field, strict.Seconds):
        return f"{name}, {_duration(field.low)} to {_duration(field.high)}"
    for check in field.validators:
        if isinstance(check, validate.Range):
            return f"{name}, {check.min:,} to {check.max:,}"
        if isinstance(check, validate.Length) and name == "text":
            return f"{name}, up to {check.max:,} characters"
    return name


def _duration(seconds):
    days, rest = divmod(seconds, 86_400)
    if rest or not days:
        return f"{seconds:g} s"
    return "1 day" if days == 1 else f"{days:,g} days"


def _default(field):
    if field.required:
        return "required"
    value = field.load_default() if callable(field.load_default) else field.load_default
    if value is ma.missing:
        value = field.metadata.get("default", value)
    if value is ma.missing or (isinstance(field, ma.fields.Nested) and value):
        return ""
    if isinstance(value, timedelta):
        return _duration(value.total_seconds())
    if isinstance(value, str) and value:
        return f"`{value}`"
    return f"`{json.dumps(value)}`"


def _values(fields):
    """Yield a section for each field whose values have their own meanings."""
    for name, field in fields.items():
        if texts := field.metadata.get(meanings.KEY):
            remedy = "Add it to app/schemas/meanings.py"
            rows = [
                [f"`{value}`", markdown.described(texts.get(value), f"The value {value} of {name}", remedy)]
                for value in _choices(field)
            ]
            yield f"### `{name}`"
            yield markdown.table(["value", "meaning"], rows)

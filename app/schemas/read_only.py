"""Lets a client send back a task that it has read, although responses have more fields than requests."""

from typing import Any

import marshmallow as ma

KEY = "read_only"
"""The key of loaded fields with the read-only values of such a request, for `app.tasks.fields.sent_back`."""


def names(schema: type[ma.Schema]) -> set[str]:
    """Return the read-only fields of a schema and of all schemas that extend it."""
    declared = schema._declared_fields  # noqa: SLF001 - marshmallow's own table of fields
    found = {field.data_key or name for name, field in declared.items() if field.dump_only}
    for subclass in schema.__subclasses__():
        found |= names(subclass)
    return found


def drop(data: Any, schema: ma.Schema, base: type[ma.Schema]) -> Any:
    """Return a request without the read-only fields of `base`, except for those that `schema` loads."""
    if not isinstance(data, dict) or data.keys() <= schema.load_fields.keys():
        return data
    ignored = names(base) - schema.load_fields.keys()
    return {name: value for name, value in data.items() if name not in ignored}

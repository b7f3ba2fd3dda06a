"""The plain fields of a task: numbers, durations, booleans and texts. `TaskSchema` has their types and defaults."""

from dataclasses import dataclass
from datetime import timedelta
from typing import Any

import marshmallow as ma
from wtforms import BooleanField, StringField

from app import schemas
from app.json_values import seconds_number
from app.schemas.fields import Boolean, Integer, Number, Seconds, Text
from app.schemas.tasks import NESTED_COLUMNS
from web.ui import form_values

PLAIN_TYPES = (Boolean, Integer, Number, Seconds, Text)


@dataclass(frozen=True, kw_only=True)
class PlainField:
    """A field that has one column and one input."""

    name: str
    """The name of its column, and of its input."""
    path: tuple[str, ...]
    """Its place in the API's JSON, such as `("retry", "jitter")`."""
    declared: ma.fields.Field[Any]
    """Its field in the schema."""

    @property
    def is_duration(self) -> bool:
        return isinstance(self.declared, Seconds)

    @property
    def label(self) -> str:
        """The default label: the name with spaces and a capital letter."""
        return self.name.replace("_", " ").capitalize()

    @property
    def hint(self) -> str:
        """The description from the schema, with the unit."""
        description = str(self.declared.metadata["description"])
        if self.is_duration:
            return f"{description} Enter seconds, or a duration such as 4h."
        return description

    @property
    def default(self) -> Any:
        """The value of the column if a client omits the field."""
        if self.declared.load_default is ma.missing:
            return None
        return self.declared.load_default

    def input(self, label: str) -> Any:
        """Return the input for the class of a form."""
        if isinstance(self.declared, Boolean):
            return BooleanField(label, default=self.to_form(self.default))
        return StringField(label, default=self.to_form(self.default))

    def to_form(self, value: Any) -> str | bool:
        """Convert the value of the column to the data of the input."""
        if isinstance(self.declared, Boolean):
            return bool(value)
        if value is None:
            return ""
        return str(_to_json(value))

    def from_text(self, text: str) -> Any:
        """Convert the text of the input to JSON for the schema. An empty text means the default."""
        if not text:
            return _to_json(self.default)
        if isinstance(self.declared, Text):
            return text
        return form_values.parse_number(text, None)


def _to_json(value: Any) -> Any:
    if isinstance(value, timedelta):
        return seconds_number(value)
    return value


def find(schema: ma.Schema) -> dict[str, PlainField]:
    """Return the plain fields that clients may set, by their names."""
    found = {}
    for name, declared in schema.load_fields.items():
        if isinstance(declared, PLAIN_TYPES):
            found[name] = PlainField(name=name, path=(name,), declared=declared)
        elif isinstance(declared, ma.fields.Nested) and name in NESTED_COLUMNS:
            for part, column in NESTED_COLUMNS[name].items():
                inner = declared.schema.load_fields[part]
                if isinstance(inner, PLAIN_TYPES):
                    found[column] = PlainField(name=column, path=(name, part), declared=inner)
    return found


FIELDS = find(schemas.TaskSchema())
del FIELDS["celery_retries"]  # the form shows it as an empty number of attempts

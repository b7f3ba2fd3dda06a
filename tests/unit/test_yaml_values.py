"""Notes about values that YAML reads as numbers or booleans."""

import pytest

from punctual.cli.importers import yaml_tasks
from punctual.converters.drafts import Conversion


@pytest.mark.parametrize(
    ("field", "text", "value", "has_note"),
    [
        ("message_headers", "NO", False, True),
        ("message_headers", "01234", 668, True),
        ("message_headers", "17:30", 1050, True),
        ("message_headers", "17", 17, False),
        ("kwargs", "3.10", 3.1, True),
        ("kwargs", "0x1F", 31, True),
        ("kwargs", "3.0", 3.0, False),
        ("kwargs", "17:30", "17:30", False),
    ],
)
def test_a_value_that_loses_its_spelling_has_a_note(field, text, value, has_note):
    conversion = Conversion()
    assert yaml_tasks.entries(conversion, "a.yaml", f"{field}:\n  a: {text}") == [{field: {"a": value}}]
    assert any(f"{text} is read as" in str(note) for note in conversion.notes) == has_note

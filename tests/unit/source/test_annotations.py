"""Tasks have a type, because mypy accepts any misspelled column of `Any`."""

import inspect
import re
from typing import Any

from support.stores import ROOT

from app.tasks.fields import columns
from web.ui.fields import wording


def test_tasks_are_not_passed_as_any():
    functions = inspect.getmembers(wording, inspect.isfunction)
    untyped = [name for name, function in functions if function.__annotations__.get("task") is Any]
    untyped += [each.__name__ for each in (columns.new, columns.build) if each.__annotations__["return"] is Any]
    assert untyped == []


def test_no_row_of_a_pipeline_is_any():
    row = re.compile(r"\b(?:task|wait|own|first|run|row)s?: (?:\w+\[)?Any\b")
    assert [path.name for path in (ROOT / "app/pipelines").glob("*.py") if row.search(path.read_text())] == []

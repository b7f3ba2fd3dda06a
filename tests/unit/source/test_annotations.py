"""Tasks have a type, because mypy accepts any misspelled column of `Any`."""

import inspect
from typing import Any

from app.tasks.fields import columns
from web.ui.fields import wording


def test_tasks_are_not_passed_as_any():
    functions = inspect.getmembers(wording, inspect.isfunction)
    untyped = [name for name, function in functions if function.__annotations__.get("task") is Any]
    untyped += [each.__name__ for each in (columns.new, columns.build) if each.__annotations__["return"] is Any]
    assert untyped == []

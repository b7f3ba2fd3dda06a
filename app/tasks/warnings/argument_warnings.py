"""Warnings about arguments whose type differs from the type that their function declares. Nothing is converted."""

from collections.abc import Iterator, Mapping, Sequence
from itertools import islice
from typing import Any

from sqlalchemy.orm import Session

from app import shards
from app.arguments import declared_types, placeholders
from app.models import Run, Task
from app.obstacles import rules
from app.schemas import signatures
from app.schemas.signatures import Parameter
from punctual.execution.signatures import find_wrapped

MAX_WARNINGS = 10

ADVICE = "let pydantic convert it: @validate_call converts any type, pydantic=True only models."


def of_run(session: Session, run: Run) -> list[str]:
    """Return the warnings about the arguments that were given for this run alone."""
    if not run.args and not run.kwargs:
        return []
    target = shards.find_targets(session, {run.target}).get(run.target)
    return _of_call(target, run.args or (), run.kwargs or {})


def of_task(task: Task, target: Any) -> list[str]:
    """Return the warnings about a task. `target` is the row of its target, or None if no worker has announced it."""
    if rules.is_only_shown(task.sent_by, task.message_headers):
        return []
    return _of_call(target, task.args, task.kwargs)


def _of_call(target: Any, args: Sequence[Any], kwargs: Mapping[str, Any]) -> list[str]:
    if target is None or not target.parameters or target.name in placeholders.ARGUMENTS:  # these are validated
        return []
    parameters = target.parameters
    if wrapped := find_wrapped(parameters):
        parameters = wrapped["parameters"]
        args = args if wrapped["is_certain"] else ()  # an unknown decorator may insert arguments anywhere
    found = (_warning(target.name, parameter, value) for parameter, value in _bind(parameters, args, kwargs))
    return list(islice(dict.fromkeys(filter(None, found)), MAX_WARNINGS))


def _bind(
    parameters: Sequence[Parameter], args: Sequence[Any], kwargs: Mapping[str, Any]
) -> Iterator[tuple[Parameter, Any]]:
    """Yield each argument with the parameter that gets it."""
    positional = [each for each in parameters if each["kind"] in signatures.POSITIONAL]
    named = {each["name"]: each for each in parameters if each["kind"] in signatures.NAMED}
    yield from zip(positional, args, strict=False)
    for parameter in parameters:
        if parameter["kind"] == "var_positional":
            yield from ((parameter, value) for value in args[len(positional) :])
        elif parameter["kind"] == "var_keyword":
            yield from ((parameter, value) for name, value in kwargs.items() if name not in named)
        elif parameter["name"] in named and parameter["name"] in kwargs:
            yield parameter, kwargs[parameter["name"]]


def _warning(target: str, parameter: Parameter, value: Any) -> str | None:
    """Name only the type of the value, because the value may be a secret."""
    declared = declared_types.of_parameter(parameter)
    if declared is None or not declared.differs_from(value):
        return None
    problem = f"{target} declares {parameter['name']} as {declared.name}, but gets {declared.describe_misfit(value)}"
    if declared.is_converted is None:
        problem += ", unless a decorator or its task class converts it"
    if declared.has_classes:
        return f"{problem}. To get that type, {ADVICE}"
    return f"{problem}. Correct the value, or {ADVICE}"

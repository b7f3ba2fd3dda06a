"""Check the arguments of tasks against the signature of their target, see `punctual.execution.signatures`."""

import difflib
from collections.abc import Iterator, Mapping, Sequence
from typing import Any

Parameter = Mapping[str, Any]
"""`name`, `kind`, `default` and `annotation`. The last two are Python code as text, or None."""

KINDS = ("positional_only", "positional_or_keyword", "var_positional", "keyword_only", "var_keyword")
POSITIONAL = {"positional_only", "positional_or_keyword"}
NAMED = {"positional_or_keyword", "keyword_only"}

REQUIRED = "requires this argument."
UNKNOWN = "has no such argument."
GIVEN_TWICE = "Given twice: args also contain it."


def find_errors(
    target: str,
    parameters: Sequence[Parameter],
    args: Sequence[Any],
    kwargs: Mapping[str, Any],
    *,
    may_omit: bool = False,
) -> dict[str, Any]:
    """Return the errors in a task's arguments by field. With `may_omit`, a missing argument is no error."""
    positional = [parameter for parameter in parameters if parameter["kind"] in POSITIONAL]
    names = {parameter["name"] for parameter in positional[: len(args)]}
    problems = dict(_name_errors(target, parameters, names, kwargs))
    missing = [
        parameter
        for parameter in (() if may_omit else parameters)
        if parameter["kind"] in POSITIONAL | NAMED and parameter["default"] is None and parameter["name"] not in names
    ]
    problems |= {
        parameter["name"]: [f"{target} {REQUIRED}"]
        for parameter in missing
        if parameter["kind"] in NAMED and parameter["name"] not in kwargs
    }
    errors_by_field: dict[str, Any] = {"kwargs": problems} if problems else {}
    sentences = list(_count_errors(target, parameters, positional, args, missing))
    return errors_by_field | ({"args": sentences} if sentences else {})


def describe(errors: Mapping[str, Any]) -> str:
    """Return a result of `find_errors` as sentences that need no field beside them."""
    sentences = []
    for name, [text] in errors.get("kwargs", {}).items():
        if text == GIVEN_TWICE:
            sentences.append(f"{name} is given twice.")
        elif text.endswith(REQUIRED):
            sentences.append(text.replace(REQUIRED, f"requires the argument {name}."))
        else:
            sentences.append(text.replace(UNKNOWN, f"has no argument {name}."))
    return " ".join([*sentences, *errors.get("args", [])])


def _name_errors(
    target: str, parameters: Sequence[Parameter], positional_names: set[str], kwargs: Mapping[str, Any]
) -> Iterator[tuple[str, list[str]]]:
    """Yield the errors in the names of `kwargs`."""
    named = [parameter["name"] for parameter in parameters if parameter["kind"] in NAMED]
    accepts_any = any(parameter["kind"] == "var_keyword" for parameter in parameters)
    for name in kwargs:
        if name in named and name in positional_names:
            yield name, [GIVEN_TWICE]
        elif name not in named and not accepts_any:
            similar = difflib.get_close_matches(name, named, n=1)
            if similar:
                hint = f" Did you mean {similar[0]}?"
            elif named:
                hint = f" It takes {', '.join(named)}."
            else:
                hint = ""
            yield name, [f"{target} {UNKNOWN}{hint}"]


def _count_errors(
    target: str,
    parameters: Sequence[Parameter],
    positional: Sequence[Parameter],
    args: Sequence[Any],
    missing: Sequence[Parameter],
) -> Iterator[str]:
    """Yield the errors in the number of `args`."""
    accepts_any = any(parameter["kind"] == "var_positional" for parameter in parameters)
    if len(args) > len(positional) and not accepts_any:
        yield f"{target} takes at most {len(positional)}, but {len(args)} are given."
    names = [parameter["name"] for parameter in missing if parameter["kind"] == "positional_only"]
    if names:
        yield f"{target} requires {', '.join(names)} by position."

"""Reads from the source of a decorator's wrapper how it passes `*args` and `**kwargs` on."""

import ast
import functools
import inspect
import textwrap
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from types import CodeType
from typing import Any

READERS = frozenset(
    {
        "print",
        "repr",
        "str",
        "len",
        "sorted",
        "format",
        "dumps",
        "log",
        "debug",
        "info",
        "warning",
        "error",
        "exception",
    }
)
"""Functions and methods that do not change a dictionary that they get."""


@dataclass(kw_only=True)
class Forwarding:
    """The differences between the arguments of a wrapper and those of the wrapped function."""

    is_certain: bool = True
    """Whether the other fields describe all differences."""
    leading: int = 0
    """Number of positional arguments that it inserts."""
    injected: set[str] = field(default_factory=set)
    """Keyword arguments that it always passes itself."""
    optional: set[str] = field(default_factory=set)
    """Keyword arguments that it may add or remove."""


def read(wrapper: Any) -> Forwarding:
    """Describe a function that has `__wrapped__`. None of its code is executed."""
    definition = _parse(wrapper.__code__) if inspect.isfunction(wrapper) else None
    if definition is None or definition.args.kwarg is None:
        return Forwarding(is_certain=False)
    variables = closure(wrapper)
    names = {name for name, value in variables.items() if value is wrapper.__wrapped__}
    args = definition.args.vararg.arg if definition.args.vararg else None
    kwargs = definition.args.kwarg.arg
    parents = {child: node for node in ast.walk(definition) for child in ast.iter_child_nodes(node)}
    result = Forwarding(is_certain=not any(_takes_another_path(node, names, kwargs) for node in parents))
    calls = []
    for node, parent in parents.items():
        if not isinstance(node, ast.Name):
            continue
        if node.id in {args, kwargs} and not isinstance(node.ctx, ast.Load):
            result.is_certain = False
        elif node.id == kwargs and not _only_reads(parent):
            key = _changed_key(parent, parents.get(parent), variables)
            if isinstance(key, str):
                result.optional.add(key)
            else:
                result.is_certain = False
        elif node.id in names and isinstance(parent, ast.Call) and parent.func is node:
            calls.append(parent)
        elif node.id in names and not isinstance(parent, ast.Attribute | ast.Call | ast.FormattedValue):
            result.is_certain = False
    counts = {_count_leading(call, args, kwargs, variables) for call in calls}
    if len(counts) != 1 or (leading := counts.pop()) is None:
        return Forwarding(is_certain=False, optional=result.optional)
    keywords = [{each.arg for each in call.keywords if each.arg} for call in calls]
    result.leading = leading
    result.injected = set.intersection(*keywords)
    result.optional |= set.union(*keywords) - result.injected
    return result


def closure(function: Any) -> dict[str, Any]:
    """Return the variables that a function has from enclosing functions."""
    variables = {}
    for name, cell in zip(function.__code__.co_freevars, function.__closure__ or (), strict=True):
        with suppress(ValueError):  # not assigned
            variables[name] = cell.cell_contents
    return variables


@functools.cache  # also because a deploy may change the file under a running worker
def _parse(code: CodeType) -> ast.FunctionDef | ast.AsyncFunctionDef | None:
    try:
        [definition] = ast.parse(textwrap.dedent(inspect.getsource(code))).body
    except (OSError, SyntaxError, ValueError):
        return None
    if isinstance(definition, ast.FunctionDef | ast.AsyncFunctionDef) and definition.name == code.co_name:
        return definition
    return None


def _takes_another_path(node: ast.AST, names: set[str], kwargs: str) -> bool:
    """Return whether a node passes `**kwargs` to a helper, which may call the function with further arguments."""
    if not isinstance(node, ast.Call):
        return False
    called = ast.unparse(node.func)
    if called in names or called.rpartition(".")[2] in READERS:
        return False
    return any(each.arg is None and ast.unparse(each.value) == kwargs for each in node.keywords)


def _only_reads(use: ast.AST) -> bool:
    """Return whether the expression around `kwargs` leaves its keys as they are."""
    match use:
        case ast.keyword(arg=None) | ast.FormattedValue() | ast.Compare() | ast.Subscript(ctx=ast.Load()) | ast.If():
            return True
        case ast.Attribute(attr=name):
            return name in {"get", "items", "keys", "values", "copy"}
        case ast.Call(func=ast.Name(id=name) | ast.Attribute(attr=name)):
            return name in READERS
    return False


def _changed_key(use: ast.AST, outer: ast.AST | None, variables: Mapping[str, Any]) -> object:
    match use, outer:
        case (ast.Subscript(slice=key), _) | (ast.Attribute(attr="pop" | "setdefault"), ast.Call(args=[key, *_])):
            return key.value if isinstance(key, ast.Constant) else variables.get(ast.unparse(key))
    return None


def _count_leading(call: ast.Call, args: str | None, kwargs: str, variables: Mapping[str, Any]) -> int | None:
    """Return the number of arguments before `*args`, or None if a call does not simply pass its arguments on."""
    if [ast.unparse(each.value) for each in call.keywords if each.arg is None] != [kwargs]:
        return None
    positional = list(call.args)
    if args and (not positional or ast.unparse(positional.pop()) != f"*{args}"):
        return None
    count = 0
    for each in positional:
        values = variables.get(ast.unparse(each.value)) if isinstance(each, ast.Starred) else (each,)
        if not isinstance(values, tuple):
            return None
        count += len(values)
    return count

"""Imports the function of a call, if its project allows it.

A request of a project has `allow`, the list of its patterns.
"""

import os
import sys
from collections.abc import Callable
from operator import attrgetter
from typing import Any

from punctual.exceptions import PermanentFailure
from punctual.execution import project_targets
from punctual.own_python import django_commands
from punctual.types import Json


class NotFound(Exception):
    """The module or the function does not exist."""


class NotAllowed(PermanentFailure):
    """No pattern of the project covers the function."""


def find(name: str, request: Json) -> Callable[..., Any]:
    try:
        return _find(name, request.get("allow"))
    except ModuleNotFoundError as exc:
        exc.msg = f"{exc}. {_describe_place(request)}"
        raise
    except NotFound as exc:
        raise NotFound(f"{exc}. {_describe_place(request)}") from None
    except SystemExit as exc:
        advice = 'Put the code of a script under `if __name__ == "__main__":`.'
        raise ImportError(f"The import raised {exc!r}, so {name} has not run. {advice}") from exc


def _find(name: str, allow: list[str] | None) -> Callable[..., Any]:
    if allow is not None:
        django_commands.read_manage_py(name)
    has_django = bool(os.environ.get("DJANGO_SETTINGS_MODULE"))
    if has_django:
        django_commands.set_up()
    if command := project_targets.command_of(name):
        if not has_django:
            raise NotFound(f"There is no manage.py of Django, and no DJANGO_SETTINGS_MODULE, for {command}")
        return django_commands.Call(command)
    module_name, _, path = name.partition(":")
    module = _import(module_name)
    if path == "*":  # only a check asks for a pattern
        return _import
    try:
        function: Callable[..., Any] = attrgetter(path)(module)
    except AttributeError:
        file = getattr(module, "__file__", None) or "no file"  # a standard module may hide the project's
        raise NotFound(f"Cannot find the function {path} in the module {module_name} ({file})") from None
    if allow is not None and name not in allow and not _is_own(function, module_name):
        raise NotAllowed(
            f"{module_name}:* allows only the functions that {module_name} defines, and no imported name or class."
            f" If {path} is safe for every editor, add `--allow {name}` to the project."
        )
    if not callable(function):
        raise NotFound(f"{name} is no function, but has the type {type(function).__name__}")
    return function


def _import(module_name: str) -> Any:
    try:
        __import__(module_name)  # `import_module` would add a frame to tracebacks
    except ModuleNotFoundError as exc:
        if f"{module_name}.".startswith(f"{exc.name}."):
            raise NotFound(f"Cannot find the module {module_name}") from None
        raise
    return sys.modules[module_name]


def _is_own(function: object, module_name: str) -> bool:
    return getattr(function, "__module__", None) == module_name and not isinstance(function, type)


def _describe_place(request: Json) -> str:
    python = request["python"]
    if not (os.sep in python and sys.executable.endswith(python)):
        python += f" ({sys.executable})"
    return f"The Python is {python}, and the directory is {request['directory']}."

"""Imports the functions of stored tasks and binds their arguments, without calling any of them."""

import inspect
import json
import os
import traceback
from collections.abc import Callable
from pathlib import Path
from typing import Any, NoReturn

from punctual.execution import unwrapping
from punctual.own_python import OUTCOME, django_commands, finding
from punctual.types import Json


def report(request: Json, folder: Path) -> NoReturn:
    """Write the problem of each check, or null. A check that `may_omit` arguments leaves them to a manual run."""
    found: dict[str, Callable[..., Any] | str] = {}
    problems = []
    for check in request["checks"]:
        name = check["function"]
        if name not in found:
            found[name] = _find(name, request)
        function = found[name]
        problems.append(function if isinstance(function, str) else _bind(function, check))
    (folder / OUTCOME).write_text(json.dumps(problems))
    os._exit(0)  # a module may have started a thread that never ends


def _find(name: str, request: Json) -> Callable[..., Any] | str:
    try:
        return finding.find(name, request)
    except (finding.NotFound, finding.NotAllowed) as exc:
        return str(exc)
    except BaseException as exc:  # noqa: BLE001 - the project's own code
        cause = "".join(traceback.format_exception_only(exc))
        return f"{name} cannot be imported: {cause.strip()}"


def _bind(function: Any, check: Json) -> str | None:
    args, kwargs, may_omit = check["args"], check["kwargs"], check["may_omit"]
    try:
        if isinstance(function, django_commands.Call):
            function.check(*args, **kwargs)
        elif signature := _read_signature(function):
            (signature.bind_partial if may_omit else signature.bind)(*args, **kwargs)
    except (Exception, SystemExit) as exc:  # noqa: BLE001 - a command's parser is the project's own code
        if not (may_omit and "required" in str(exc)):
            return f"Cannot call {check['function']}: {exc}"
    return None


def _read_signature(function: Any) -> inspect.Signature | None:
    """Return the parameters behind all decorators, or None if a decorator may change the arguments."""
    try:
        if hasattr(function, "apply_async"):  # a task of Celery
            function = function.run
        parameters, is_certain = unwrapping.unwrap(function)
        return inspect.Signature(parameters) if is_certain else None
    except Exception:  # noqa: BLE001 - annotations and defaults run the project's own code
        return None

"""Sets up Django as the project's `manage.py` does, and calls management commands."""

import re
import runpy
import sys
from collections.abc import Mapping, Sequence
from contextlib import suppress
from functools import cache
from importlib import import_module
from pathlib import Path
from typing import Any, NoReturn

from punctual.exceptions import PermanentFailure
from punctual.execution import project_targets

_OF_DJANGO = re.compile(rb"^[^#\n]*(?:(?:from|import) django\b|DJANGO_SETTINGS_MODULE)", re.MULTILINE)
"""Projects of other frameworks have a `manage.py` too, which must not be executed."""

_has_read: list[Path] = []


class NotAllowed(PermanentFailure):
    """A management command has an option that loads other code."""


class _Reached(BaseException):
    """`manage.py` has made its preparations, and would now execute a command."""


def read_manage_py(function: str) -> None:
    """Execute `manage.py` up to its command, because it may choose the settings, extend `sys.path` or load a file."""
    script = Path(project_targets.MANAGE).absolute()
    if _has_read or not script.is_file() or not _OF_DJANGO.search(script.read_bytes()):
        return
    utility = import_module("django.core.management").ManagementUtility
    execute, argv, command = utility.execute, sys.argv[:], project_targets.command_of(function)
    utility.execute, sys.argv[:] = _stop, [str(script), command or function]
    try:
        with suppress(_Reached):
            runpy.run_path(str(script), run_name="__main__")
    finally:
        utility.execute = execute
        if not command:  # settings may depend on the command, but a function may parse its own arguments
            sys.argv[:] = argv
    _has_read.append(script)


def _stop(_utility: object) -> NoReturn:
    raise _Reached


@cache
def set_up() -> None:
    __import__("django").setup()


class Call:
    """A management command as a function."""

    def __init__(self, name: str) -> None:
        self.name = name

    def __call__(self, /, *args: Any, **kwargs: Any) -> Any:
        return self._call(args, kwargs, executes=True)

    def check(self, /, *args: Any, **kwargs: Any) -> None:
        """Only parse the arguments. No file is opened from now on, because `FileType("w")` would empty it."""
        import_module("argparse").FileType.__call__ = lambda _, name: name
        self._call(args, kwargs, executes=False)

    def _call(self, args: Sequence[Any], kwargs: Mapping[str, Any], *, executes: bool) -> Any:
        management = import_module("django.core.management")
        app = management.get_commands().get(self.name)
        if app is None:
            raise management.CommandError(f"Unknown command: {self.name!r}")
        command = management.load_command_class(app, self.name)
        execute = command.execute

        def guard(*parsed: Any, **options: Any) -> Any:  # only the parser knows how options may be shortened
            if any(options.get(name) for name in project_targets.REFUSED_OPTIONS):
                raise NotAllowed(project_targets.OPTIONS_REFUSAL)
            return execute(*parsed, **options) if executes else None

        command.execute = guard
        return management.call_command(command, *args, **kwargs)

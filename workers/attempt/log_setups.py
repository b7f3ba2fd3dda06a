"""Gives each target of a pool process its own configuration of `logging`.

A target gets its changes back at its next run, because it may configure logging only once per process. Filters stay
shared, because they may hide secrets.
"""

import logging
import sys
from collections.abc import Callable
from typing import Any

from workers.attempt import replaced_handlers

Setup = dict[tuple[Any, str], Any]
"""Values by object and attribute name, as far as they differ from DEFAULTS."""

DEFAULTS = {"handlers": [], "level": logging.NOTSET, "propagate": True, "disabled": False}

ROOT_HANDLERS = logging.root, "handlers"


class LogSetups:
    """The configuration that all targets start with, and the changes of each."""

    def __init__(self, has_imported_project: Callable[[int], bool]) -> None:
        self.has_imported_project = has_imported_project
        self.handlers = [handler for logger in _loggers() for handler in logger.handlers]
        self.shared = self._read()
        self.changes: dict[str, Setup] = {}
        self.module_count = len(sys.modules)

    def switch(self, previous: str, target: str) -> None:
        """Undo and store the changes of the previous target, and apply those of the next one."""
        self.changes[previous] = self._find_changes(self.changes.get(previous, {}))
        self.module_count = len(sys.modules)
        for key in self.changes[previous]:
            _write(*key, _value(self.shared, key))
        for key, value in self.changes.get(target, {}).items():
            _write(*key, value)

    def _find_changes(self, earlier: Setup) -> Setup:
        setup = self._read()
        if setup == self.shared:
            return {}
        imported = set(list(sys.modules)[self.module_count :])
        # A module configures logging only for the target that imports it first, but all targets may rely on that.
        is_project_setup = self.has_imported_project(self.module_count)
        changes = {}
        for key in setup.keys() | self.shared.keys():
            owner, value = key[0], _value(setup, key)
            if value == _value(self.shared, key):
                continue
            is_named = isinstance(owner, logging.Logger) and owner is not logging.root and not owner.disabled
            is_earlier_change = key in earlier and earlier[key] == value
            if is_named and not is_earlier_change and (is_project_setup or owner.name in imported):
                self.shared[key] = value
            else:
                changes[key] = value
        if is_project_setup:
            known = [*self.shared[ROOT_HANDLERS], *earlier.get(ROOT_HANDLERS, ())]
            added = [handler for handler in logging.root.handlers if handler not in known]
            self.shared[ROOT_HANDLERS][:0] = replaced_handlers.make_stand_ins(added)
        return changes

    def _read(self) -> Setup:
        manager = logging.root.manager
        setup: Setup = {(manager, "disable"): manager.disable, ROOT_HANDLERS: []}
        for logger in _loggers():
            if logger.handlers:
                setup[logger, "handlers"] = list(logger.handlers)
            if logger.level:
                setup[logger, "level"] = logger.level
            if not logger.propagate:
                setup[logger, "propagate"] = False
            if logger.disabled:
                setup[logger, "disabled"] = True
        for handler in self.handlers:
            setup[handler, "level"] = handler.level
            setup[handler, "formatter"] = handler.formatter
        return setup


def _loggers() -> list[logging.Logger]:
    named = tuple(logging.root.manager.loggerDict.values())  # a copy, because another thread may add one
    return [logging.root, *[each for each in named if isinstance(each, logging.Logger)]]


def _value(setup: Setup, key: tuple[Any, str]) -> Any:
    return setup.get(key, DEFAULTS.get(key[1]))


def _write(owner: Any, name: str, value: Any) -> None:
    """Set an attribute. Levels need their setters, which clear the caches of all loggers."""
    if name == "level":
        owner.setLevel(value)
    elif name == "disable":
        logging.disable(value)
    elif name == "handlers":
        owner.handlers = list(value)
    else:
        setattr(owner, name, value)

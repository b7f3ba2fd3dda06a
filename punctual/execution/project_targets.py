"""The names of a project's targets, as in `shop/app.jobs:nightly`, and the patterns that allow them."""

import re
from collections.abc import Container

MANAGE = "manage.py"
"""Stands in place of the module for a management command of Django."""

PROJECT = r"[a-z][a-z0-9_]{0,63}"

START = rf"^{PROJECT}/[^/:]+:"
"""Matches the targets of projects, and their patterns. PostgreSQL reads it too."""

_MODULE = r"[\w-]++(?:\.[\w-]++)*+"
FUNCTION = re.compile(rf"manage\.py:[\w-]++|(?!manage\.py:){_MODULE}:(?!\d)\w++(?:\.\w++)*+")
WILDCARD = re.compile(rf"(?!manage\.py:){_MODULE}:\*")

REFUSED_OPTIONS = ("settings", "pythonpath")
"""The options with which a management command would load other code."""

OPTIONS_REFUSAL = "A management command must not get --settings or --pythonpath, because they can run any code."

_START = re.compile(START)
_PUBLIC_NAME = re.compile(r"[^\W\d_]\w*")


def split(target: str) -> tuple[str, str] | None:
    """Return the project and the function of a target, or None for another kind of target."""
    if "/" not in target or not _START.match(target):
        return None
    project, _, function = target.partition("/")
    return project, function


def command_of(function: str) -> str | None:
    module, _, name = function.partition(":")
    return name if module == MANAGE else None


def patterns_for(target: str) -> list[str]:
    """Return the names under which a worker may announce a target. Its own name comes first."""
    if split(target) is None:
        return [target]
    place, _, name = target.partition(":")
    if name == "*":  # a pattern is no target
        return []
    return [target, f"{place}:*"] if _PUBLIC_NAME.fullmatch(name) else [target]


def find_pattern(target: str, announced: Container[str]) -> str | None:
    """Return the announced name that covers a target."""
    for name in patterns_for(target):
        if name in announced:
            return name
    return None

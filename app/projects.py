"""Finds the Python, the folder and the variables of a project, for a run or for a check."""

import os
import shlex
from collections.abc import Mapping
from pathlib import Path
from typing import NamedTuple

from app import settings
from app.arguments import variables
from app.settings.projects import Project
from punctual.text import text_files


class Unusable(Exception):
    """The folder or the `.env` file of a project cannot be read."""


class Place(NamedTuple):
    """How to start a project's own Python."""

    python: list[str]
    env: dict[str, str]
    cwd: str | None
    own_variables: dict[str, str]
    """The part of `env` that may have secrets."""


def locate(project: Project, of_command: Mapping[str, str]) -> Place:
    """Resolve the links of a project's folder and read its `.env`. May raise Unusable."""
    try:
        folder = Path(os.path.realpath(project.dir, strict=True))
    except OSError as exc:
        raise Unusable(f"Cannot open the project's folder {project.dir}: {exc.strerror}.") from None
    own: dict[str, str] = {}
    if project.env_file:
        try:
            own = variables.read_file(folder / project.env_file, of_command)
        except text_files.Unreadable as exc:
            raise Unusable(f"Cannot read {folder / project.env_file}: {exc}.") from None
    return Place(shlex.split(project.python), {**of_command, **own}, str(folder), own)


def patterns() -> list[str]:
    """Return the names under which a worker announces the targets of its projects."""
    own = settings.load().PUNCTUAL_PROJECT_NAME
    return sorted({f"{name}/{pattern}" for name, project in own.items() for pattern in project.allow})

"""Stores, lists and removes the projects of a worker."""

import os
import re
import shlex
from collections.abc import Mapping
from pathlib import Path

from app import projects
from app.arguments import variables
from app.settings import projects as project_settings
from app.settings.projects import Project
from deploy.server import supervisor
from deploy.server.commands import config
from deploy.server.commands.stored_settings import steps
from deploy.server.folder import control, settings_file
from deploy.server.folder.settings_file import Changes
from deploy.server.running.children import own_python
from deploy.server.supervisor import StartError
from punctual.cli import output
from punctual.cli.console import Console
from punctual.execution import project_targets

COLUMNS: dict[str, output.Column] = {
    "project": "name",
    "dir": "dir",
    "python": "python",
    "env file": "env_file",
    "allow": "allow",
}


def set_project(data: Path, name: str, text: str) -> int:
    """Try and store a project, given as JSON. Return the exit code. May raise StartError."""
    name, setting = _names(name)
    try:
        project = _with_relative_paths(project_settings.parse(name, text))
    except ValueError as exc:
        raise StartError(f"--{str(exc).removeprefix(f'{setting}: ')}. Nothing was changed") from None
    steps.check_environment(data, [setting])
    problems = _try(project, {**settings_file.read(data), **(steps.environment(data) or os.environ)})
    earlier = settings_file.read(data).get(setting)
    value = project.model_dump_json(exclude_defaults=True)
    config.save(data, lambda stored: config.replacing(stored, {setting: value}))
    print(f"Saved {name} in {settings_file.path(data)}, with {project.python} in {project.dir}.")
    print(f"Tasks can use {', '.join(f'{name}/{pattern}' for pattern in project.allow)}.")
    for problem in dict.fromkeys(filter(None, [_describe_losses(name, earlier, project), *problems])):
        supervisor.print_event("warning:", problem)
    return int(steps.reload(data) is control.Outcome.FAILED)


def _describe_losses(name: str, earlier_text: str | None, project: Project) -> str | None:
    """Name the options that a replaced project had, because a user may have meant to add to them."""
    try:
        earlier = project_settings.parse(name, earlier_text or "")
    except ValueError:
        return None
    options = [["--allow", pattern] for pattern in earlier.allow if pattern not in project.allow]
    if earlier.env_file and not project.env_file:
        options.append(["--env-file", earlier.env_file])
    return f"{name} no longer has {' '.join(map(shlex.join, options))}." if options else None


def _with_relative_paths(project: Project) -> Project:
    """Make the paths inside the folder relative, so that a run never mixes the files of two deploys."""
    start = f"{project.dir}/"
    python = shlex.join(word.removeprefix(start) for word in shlex.split(project.python))
    if project.python.startswith(start) and "/" not in shlex.split(python)[0]:
        python = f"./{python}"
    env_file = project.env_file and project.env_file.removeprefix(start)
    return project.model_copy(update={"python": python, "env_file": env_file})


def _try(project: Project, environment: Mapping[str, str]) -> list[str | None]:
    """Refuse a project whose Python does not start. Return the problems of its patterns, which a deploy may solve."""
    checks = [{"function": pattern, "args": [], "kwargs": {}, "may_omit": True} for pattern in project.allow]
    try:
        place = projects.locate(project, variables.of_command(None, environment))
        return own_python.check(place, checks, project.allow)
    except own_python.CannotStart as exc:
        raise StartError(f"{exc} Name the project's Python with --python. Nothing was changed") from None
    except (projects.Unusable, own_python.Failed) as exc:
        raise StartError(f"{exc} Nothing was changed") from None


def unset_project(data: Path, name: str) -> int:
    """Return the exit code. May raise StartError."""
    name, setting = _names(name)

    def plan(stored: Mapping[str, str]) -> Changes:
        if not settings_file.is_set(setting, stored):
            raise StartError(f"there is no project {name} in {settings_file.path(data)}")
        return config.replacing(stored, {setting: None})

    steps.check_environment(data, [setting])
    config.save(data, plan)
    print(f"Removed {name} from {settings_file.path(data)}. Tasks that still use it cannot run.")
    return int(steps.reload(data) is control.Outcome.FAILED)


def list_projects(data: Path, *, as_json: bool) -> int:
    """May raise StartError."""
    of_server = {
        name: text for name, text in steps.environment(data).items() if name.startswith(project_settings.PREFIX)
    }
    stored = config.check(settings_file.read(data) | of_server).PUNCTUAL_PROJECT_NAME
    rows = [{"name": name, **project.model_dump(mode="json")} for name, project in stored.items()]
    Console(url="", as_json=as_json).many(rows, COLUMNS)
    return 0


def _names(typed: str) -> tuple[str, str]:
    """Return the name of a project, and that of its setting."""
    name = typed.lower()
    if not re.fullmatch(project_targets.PROJECT, name) or f"_{name}".endswith("_file"):
        rule = "a project's name is a letter, then letters, digits or _, and must not end with _file"
        plain = name.replace("-", "_")
        raise StartError(f"{rule}. Write {plain}" if plain != name and plain.isidentifier() else rule)
    return name, project_settings.PREFIX + name.upper()

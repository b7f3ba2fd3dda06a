"""The value of PUNCTUAL_PROJECT_NAME: a folder with its own Python, and the functions that tasks may call there."""

import re
import shlex
from pathlib import Path

from pydantic import BaseModel, ConfigDict, ValidationError, field_validator

from punctual.execution import project_targets

PREFIX = "PUNCTUAL_PROJECT_"

DEFAULT_PYTHON = ".venv/bin/python"

EXAMPLE = '{"dir": "/srv/shop", "allow": ["app.jobs:*"]}'


class Project(BaseModel):
    model_config = ConfigDict(frozen=True, extra="forbid")

    dir: str
    """With its links, which each run resolves. The other paths are relative to it."""
    python: str = DEFAULT_PYTHON
    """A command line, such as `uv run python`."""
    env_file: str | None = None
    allow: tuple[str, ...]

    @field_validator("dir")
    @classmethod
    def _check_dir(cls, value: str) -> str:
        if not Path(value).is_absolute():
            raise ValueError("must be an absolute path")
        return value

    @field_validator("python")
    @classmethod
    def _check_python(cls, value: str) -> str:
        if not shlex.split(value):
            raise ValueError(f"must be a command, such as {DEFAULT_PYTHON}")
        return value

    @field_validator("allow")
    @classmethod
    def _check_patterns(cls, value: tuple[str, ...]) -> tuple[str, ...]:
        for pattern in value or ("",):
            if pattern == f"{project_targets.MANAGE}:*":
                raise ValueError("manage.py:* would include `shell`, which can run any code. Name each command")
            if not (project_targets.FUNCTION.fullmatch(pattern) or project_targets.WILDCARD.fullmatch(pattern)):
                raise ValueError(f"{pattern!r} must have the form app.jobs:nightly, app.jobs:* or manage.py:COMMAND")
        return value


def parse(name: str, text: str) -> Project:
    """Read the JSON of a project. May raise ValueError."""
    setting = PREFIX + name.upper()
    if not re.fullmatch(project_targets.PROJECT, name):
        raise ValueError(f"{setting}: the name must be a letter, then letters, digits or _")
    try:
        return Project.model_validate_json(text)
    except ValidationError as exc:
        error = exc.errors(include_input=False, include_url=False)[0]
        if not error["loc"]:
            raise ValueError(f"{setting}: must be a JSON object, such as {EXAMPLE}") from None
        raise ValueError(f"{setting}: {error['loc'][0]}: {error['msg'].removeprefix('Value error, ')}") from None

"""The version of Punctual."""

import tomllib
from contextlib import suppress
from importlib import metadata
from pathlib import Path

NAME = "punctual-client"


def read() -> str:
    """Return the version of the checkout or image that contains this file, or else of the installed package."""
    with suppress(FileNotFoundError, KeyError):
        tables = tomllib.loads((Path(__file__).parents[2] / "pyproject.toml").read_text(encoding="utf-8"))
        if tables["project"]["name"] == NAME:
            return str(tables["tool"]["hatch"]["version"]["fallback-version"])
    return metadata.version(NAME)

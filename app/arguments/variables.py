"""The environment variables of a command, and those of a project's `.env` file."""

import io
import os
from collections.abc import Mapping
from pathlib import Path

import dotenv.parser
import dotenv.variables

from app.arguments import placeholders
from punctual import CurrentRun
from punctual.text import text_files

DEFAULTS = {"PATH": os.defpath, "PYTHONUNBUFFERED": "1"}
"""Python buffers its output to a pipe, so a script that is stopped would lose its last lines."""

INHERITED = ("PATH", "HOME", "LOGNAME", "LANG", "LC_ALL", "TZ", "TMPDIR")
"""The only variables of the worker's environment that a program gets, because others hold secrets."""


def of_command(run: CurrentRun | None, of_worker: Mapping[str, str]) -> dict[str, str]:
    found = DEFAULTS | {name: of_worker[name] for name in INHERITED if name in of_worker}
    if run:
        found |= {f"PUNCTUAL_{name.upper()}": value for name, value in placeholders.run_values(run).items()}
        found["RUN_ID"] = run.id
    return found


def read_file(path: Path, known: Mapping[str, str]) -> dict[str, str]:
    """Return the variables of a `.env` file. Its `${NAME}` sees the earlier lines and `known`. May raise Unreadable.

    `dotenv_values` would also see this process's variables, and would skip a line that it cannot parse.
    """
    found: dict[str, str] = {}
    for line in dotenv.parser.parse_stream(io.StringIO(text_files.read(str(path), max_bytes=text_files.MIB))):
        if line.error:
            text = line.original.string
            number = line.original.line + text[: len(text) - len(text.lstrip())].count("\n")
            raise text_files.Unreadable(f"line {number} is not NAME=VALUE. Check its quotes")
        if line.key and line.value is not None:
            visible = {**known, **found}
            found[line.key] = "".join(part.resolve(visible) for part in dotenv.variables.parse_variables(line.value))
    return found

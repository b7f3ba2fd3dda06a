"""`punctual export`: tasks as JSON lines or YAML."""

import json
import os
import shutil
import tempfile
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Any

import click

from punctual.cli import repetitions
from punctual.cli.commands.tasks import filters
from punctual.cli.console import Console, pass_console
from punctual.cli.errors import CliError, clean_json
from punctual.types import Json


@click.command("export", cls=repetitions.Checked)
@filters.task_filters
@click.option("--yaml", "as_yaml", is_flag=True, help="Write a short file for `apply`, without default values.")
@click.option(
    "--complete",
    is_flag=True,
    help="Include limits, calendars, states, completed tasks and secrets. For administrators.",
)
@click.option("--output", metavar="FILE", help="Write to this file. It is replaced only if the export succeeds.")
@pass_console
def export(console: Console, /, *, as_yaml: bool, complete: bool, output: str | None, **filters_: Any) -> None:
    """Export the matching tasks as JSON lines, which `import` reads, or as YAML for `apply`."""
    if output is not None and not output.strip():
        raise click.UsageError("--output is empty. Name a file, or leave the option out.")
    if as_yaml and complete:
        raise click.UsageError("--yaml and --complete cannot be combined, because YAML files have no states.")
    if as_yaml and filters_["state"] == "completed":
        console.say("warning: The file has no states, so another system would run these completed tasks again.")
    received = console.api.lines("/tasks/export", filters_ | {"complete": "1" if complete else None})
    if as_yaml:
        from punctual.cli.commands.files import yaml_export  # noqa: PLC0415 - JSON needs no PyYAML

        lines = yaml_export.lines(console, map(json.loads, received))
    else:
        lines = _name_omitted(console, map(clean_json, received))
    if output is None or output == "-":
        for line in lines:
            click.echo(line)
        return
    try:
        _replace(Path(output).resolve(), lines)
    except OSError as exc:
        raise CliError(f"{output}: cannot be written: {exc.strerror}") from None


def _name_omitted(console: Console, lines: Iterable[str]) -> Iterator[str]:
    for line in lines:
        if line.startswith('{"kind": "omitted"'):
            console.say(omission(json.loads(line)))
        yield line


def omission(line: Json) -> str:
    return f"not exported: {line['name']}: {line.get('reason')}"


def _replace(path: Path, lines: Iterable[str]) -> None:
    """Write a file completely or not at all. A new one is private, because an export may contain secrets."""
    if path.exists() and not path.is_file():
        raise CliError(f"{path} is not a regular file. Name a file, or leave --output out.")
    path.parent.mkdir(parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory(prefix=".punctual-", dir=path.parent) as folder:
        draft = Path(folder, path.name)
        draft.touch(0o600)
        with draft.open("w", encoding="utf-8") as file:
            file.writelines(f"{line}\n" for line in lines)
            file.flush()
            os.fsync(file.fileno())
        if path.exists():
            shutil.copymode(path, draft)
        draft.replace(path)

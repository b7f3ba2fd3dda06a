"""Starts a project's own Python once, to import functions and bind their arguments. It calls none of them."""

import json
import shlex
import sys
import tempfile
from collections.abc import Collection, Mapping, Sequence
from pathlib import Path
from typing import Any

import punctual
from app import redaction
from app.projects import Place
from app.secret_search import Search, parts
from deploy.server.running.children import module_check
from punctual.execution import output
from punctual.own_python import LAUNCHER, OUTCOME, PYTHON_ADVICE, REQUEST, RUN, SCRIPT

MAX_PROBLEM = 500


class CannotStart(Exception):
    """The program or its folder is missing."""


class Failed(Exception):
    """The program has ended without a report."""


def check(
    place: Place, checks: Sequence[Mapping[str, Any]], allow: Collection[str] | None, secrets: Collection[str] = ()
) -> list[str | None]:
    """Return the problem of each check, see `punctual.own_python.checking`. May raise CannotStart or Failed.

    `secrets` are masked, like those among the place's own variables.
    """
    found = {part for secret in secrets for part in parts.find(secret)} | set(parts.of_variables(place.own_variables))
    search = Search(found, finds_pieces=True)

    def shown(text: str) -> str:
        return " ".join(redaction.mask_text(search.mask(output.clean(search.mask(text)))).split())[:MAX_PROBLEM]

    python, directory = shlex.join(redaction.mask(place.python)), place.cwd or "."
    request = {
        "checks": checks,
        "python": python,
        "directory": directory,
        "worker_bin": str(Path(sys.executable).parent),
    }
    if allow is not None:
        request["allow"] = list(allow)
    # no pipe, because a program that a module starts could keep it open
    with tempfile.TemporaryDirectory(prefix="punctual-check-") as name, tempfile.TemporaryFile() as log:
        folder = Path(name)
        for file, content in {LAUNCHER: SCRIPT, REQUEST: json.dumps(request), RUN: "null"}.items():
            (folder / file).write_text(content, encoding="utf-8")
        (folder / "punctual").symlink_to(Path(punctual.__file__).parent)
        try:
            ending = module_check.execute([*place.python, str(folder / LAUNCHER)], place.env, log.fileno(), place.cwd)
        except OSError as exc:
            raise CannotStart(shown(f"Cannot start {python} in {directory}: {exc.strerror}.")) from None
        if (folder / OUTCOME).exists():
            return [problem and shown(problem) for problem in json.loads((folder / OUTCOME).read_bytes())]
        log.seek(0)
        last_line = search.mask(log.read().decode(errors="replace")).strip().rpartition("\n")[2]
        problem = shown(f"{python} in {directory} {ending}: {last_line}").rstrip(":.")
        raise Failed(f"{problem}. {PYTHON_ADVICE}" if (folder / REQUEST).exists() else f"{problem}.")

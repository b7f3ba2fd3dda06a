"""Imports the user's task modules in a fresh process, as a new worker would."""

import json
import subprocess
import tempfile
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path

from app.settings import read_setting
from deploy import launcher
from deploy.local import supervisor

TIMEOUT = 300.0
"""Seconds for the imports. The first start on a small, busy machine also compiles all modules."""


@dataclass(frozen=True, kw_only=True)
class Result:
    problems: list[str] = field(default_factory=list)
    """A sentence for each broken module."""
    warnings: list[str] = field(default_factory=list)
    files: list[Path] = field(default_factory=list)
    """The modules' source files, with the user's other files that they import."""
    output: str = ""
    """Tracebacks, and everything that the modules have printed."""

    def changed_since(self, moment: float) -> list[Path]:
        changed = []
        for file in self.files:
            with suppress(OSError):
                if file.stat().st_ctime > moment:  # not st_mtime, because rsync and tar restore an old one
                    changed.append(file)
        return changed


def run(env: Mapping[str, str]) -> Result:
    """May raise OSError."""
    if not read_setting("PUNCTUAL_TASK_MODULES", env):
        return Result()
    # no pipes, because a program that a module starts could keep them open
    with tempfile.NamedTemporaryFile() as report, tempfile.TemporaryFile() as log:
        ending = _execute([*launcher.argv("check-modules"), report.name], env, log.fileno())
        log.seek(0)
        output, text = log.read().decode(errors="replace"), report.read()
    if not text:
        last_line = output.strip().rpartition("\n")[2].removeprefix("punctual: ")
        problem = f"importing the task modules {ending}: {last_line}".rstrip(" :.")
        return Result(problems=[f"{problem}."], output=output)
    found = json.loads(text)
    files = [Path(file) for file in found["files"]]
    return Result(problems=list(found["problems"].values()), warnings=found["warnings"], files=files, output=output)


def _execute(argv: list[str], env: Mapping[str, str], log: int) -> str:
    """Run the check, and describe its end."""
    with subprocess.Popen(argv, env=env, stdin=subprocess.DEVNULL, stdout=log, stderr=log, process_group=0) as check:
        try:
            return f"ended with code {check.wait(TIMEOUT)}"
        except subprocess.TimeoutExpired:
            return f"took over {TIMEOUT:g} s"
        finally:
            supervisor.kill_group(check.pid)

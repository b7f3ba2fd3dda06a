"""Imports the user's task modules in a fresh process, as a new worker would."""

import json
import subprocess
import tempfile
from collections.abc import Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from app.settings import read_setting
from deploy import launcher
from deploy.server import supervisor
from deploy.server.folder import running_code

TIMEOUT = 300.0
"""Seconds for the imports. The first start on a small, busy machine also compiles all modules."""

MAX_LINE_LENGTH = 10_000
"""Characters of a module's last line that are passed on in a variable. A secret at its start must stay whole."""

FATAL_VARIABLE = "_PUNCTUAL_FATAL_MODULES"
"""See `workers.task_modules`."""

LINKS_VARIABLE = "_PUNCTUAL_LINKS"
"""See `workers.import_path`."""


@dataclass(frozen=True, kw_only=True)
class Result:
    problems: list[str] = field(default_factory=list)
    """A sentence for each broken module."""
    warnings: list[str] = field(default_factory=list)
    files: list[Path] = field(default_factory=list)
    """The modules' source files, with the user's other files that they import."""
    digests: dict[str, str] = field(default_factory=dict)
    """The state of `files` at the check."""
    offer: dict[str, Any] = field(default_factory=dict)
    """The JSON of the `Offer` that a new worker would announce."""
    output: str = ""
    """Tracebacks, and everything that the modules have printed."""
    worker_env: dict[str, str] = field(default_factory=dict)
    """Variables with which a worker loads the same release, without the modules whose import would end or block it."""


def run(env: Mapping[str, str], *, needs_offer: bool = False) -> Result:
    """May raise OSError."""
    if not needs_offer and not read_setting("PUNCTUAL_TASK_MODULES", env):
        return Result()
    fatal: dict[str, str] = {}
    output = ""
    while True:
        found, printed, ending = _check({**env, FATAL_VARIABLE: json.dumps(fatal), LINKS_VARIABLE: "{}"})
        output += printed
        if "problems" in found:
            break
        last_line = printed.strip().rpartition("\n")[2].removeprefix("punctual: ")[:MAX_LINE_LENGTH]
        cause = f"{ending}: {last_line}".rstrip(" :.")
        if "importing" not in found:
            return Result(problems=[f"importing the task modules {cause}."], output=output)
        # the next check leaves this module out, and so reaches the others
        fatal[found["importing"]] = f"{found['importing']} cannot be imported: the process {cause}."
    worker_env = {LINKS_VARIABLE: json.dumps(found["links"])}
    if fatal:
        without_secrets = {name: found["problems"][name] for name in fatal}
        worker_env[FATAL_VARIABLE] = json.dumps(without_secrets)
    files = [Path(file) for file in found["files"]]
    return Result(
        problems=list(found["problems"].values()),
        warnings=found["warnings"],
        files=files,
        digests=running_code.read_digests(files),
        offer=found["offer"],
        output=output,
        worker_env=worker_env,
    )


def _check(env: Mapping[str, str]) -> tuple[dict[str, Any], str, str]:
    """Return the last report of one process, its output, and a description of its end."""
    # no pipes, because a program that a module starts could keep them open
    with tempfile.NamedTemporaryFile() as report, tempfile.TemporaryFile() as log:
        ending = execute([*launcher.argv("check-modules"), report.name], env, log.fileno())
        log.seek(0)
        return json.loads(report.read() or "{}"), log.read().decode(errors="replace"), ending


def execute(argv: list[str], env: Mapping[str, str], log: int, cwd: str | None = None) -> str:
    """Run a check, and describe its end."""
    with subprocess.Popen(
        argv, env=env, cwd=cwd, stdin=subprocess.DEVNULL, stdout=log, stderr=log, process_group=0
    ) as check:
        try:
            return f"ended with code {check.wait(TIMEOUT)}"
        except subprocess.TimeoutExpired:
            return f"took over {TIMEOUT:g} s"
        finally:
            supervisor.kill_group(check.pid)

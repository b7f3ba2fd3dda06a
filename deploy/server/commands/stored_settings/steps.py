"""The steps that secrets, channels and projects share, from the check of the environment to the reload."""

import os
import sys
from collections.abc import Collection, Mapping
from pathlib import Path

from deploy.server.folder import control, data_folder, hidden_input, settings_file
from deploy.server.running.children import forks
from deploy.server.supervisor import StartError
from deploy.server.systemd import units


def entries(setting: str, stored: Mapping[str, str]) -> list[str]:
    """Return the items of a stored list. May raise StartError."""
    if f"{setting}_FILE" in stored:
        raise StartError(f"{setting}_FILE names a file with this list. Edit that file, and use `punctual config set`")
    return [entry.strip() for entry in stored.get(setting, "").split(",") if entry.strip()]


def ask(prompt: str) -> str:
    value = hidden_input.read(prompt)
    if not value.strip():
        raise StartError("the value is empty. Type it at the prompt, or add `< FILE`. Nothing was changed")
    return value


def environment(data: Path) -> dict[str, str]:
    """Return the variables that win over the file: the running server's, or those that a start from here would get."""
    if not data_folder.is_in_use(data):
        return {} if units.service_of(data) else dict(os.environ)
    return forks.server_environment(data)


def check_environment(data: Path, names: Collection[str]) -> None:
    """Refuse a change that the environment overrides, because half of it would keep the server from starting."""
    variables = environment(data)
    for name in names:
        if variable := settings_file.overriding_variable(name, variables):
            owner = "the running server" if data_folder.is_in_use(data) else "this shell"
            raise StartError(
                f"{variable} is set in the environment of {owner}, which wins over {settings_file.path(data)}."
                " Nothing was changed. Store it with `punctual config set`, and start the server without it"
            )


def reload(data: Path) -> control.Outcome:
    sys.stdout.flush()
    outcome = control.reload(data)
    if outcome is control.Outcome.FAILED:
        print("punctual: the change is saved, but not in use. Correct this, and run `punctual reload`", file=sys.stderr)
    elif outcome is control.Outcome.NOT_RUNNING:
        print(f"No server runs on {data.resolve()}. The change applies when one starts there.")
    return outcome

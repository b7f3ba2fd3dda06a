"""Stores and removes the secrets that tasks can use."""

from collections.abc import Mapping, Sequence
from functools import partial
from pathlib import Path
from typing import Any

from app import settings
from app.secrets import SHELL
from deploy.server.commands import config
from deploy.server.commands.stored_settings import steps
from deploy.server.folder import control, settings_file
from deploy.server.folder.settings_file import Changes
from deploy.server.supervisor import StartError
from punctual.cli.commands import stored_settings
from punctual.cli.console import Console

SECRETS = "PUNCTUAL_SECRETS"


def set_secret(data: Path, name: str, hosts: Sequence[str]) -> int:
    """Store a secret with these hosts, or with its present ones. Return the exit code. May raise StartError."""
    name = _secret_name(name)
    setting = settings.TASK_SECRET_PREFIX + name
    entries = [_secret_entry(name, host) for host in hosts]

    def plan(value: str, stored: Mapping[str, str]) -> Changes:
        present = steps.entries(SECRETS, stored)
        others = [entry for entry in present if not entry.startswith(f"{name}@")]
        if not entries and others == present:
            raise StartError(
                f"{name} is new, so name its receiver: --host api.example.com, or --host shell for programs"
            )
        listed = {SECRETS: ",".join(dict.fromkeys([*others, *entries]))} if entries else {}
        return config.replacing(stored, {**listed, setting: value})

    steps.check_environment(data, [SECRETS, setting])
    plan("", settings_file.read(data))  # a refusal must come before the user types the value
    value = steps.ask(f"Value of {name}: ")
    receivers = config.save(data, partial(plan, value)).PUNCTUAL_SECRETS
    print(f"Saved {name} in {settings_file.path(data)}, for {', '.join(to for of, to in receivers if of == name)}.")
    print(f"Tasks use it as {{{{secret.{name}}}}}.")
    return int(steps.reload(data) is control.Outcome.FAILED)


def unset_secret(data: Path, name: str) -> int:
    """Remove a secret and its hosts. Return the exit code. May raise StartError."""
    name = _secret_name(name)
    setting = settings.TASK_SECRET_PREFIX + name

    def plan(stored: Mapping[str, str]) -> Changes:
        present = steps.entries(SECRETS, stored)
        others = [entry for entry in present if not entry.startswith(f"{name}@")]
        has_value = settings_file.is_set(setting, stored)
        if others == present and not has_value:
            raise StartError(f"there is no secret {name} in {settings_file.path(data)}")
        return config.replacing(stored, {SECRETS: ",".join(others) or None, setting: None})

    steps.check_environment(data, [SECRETS, setting])
    config.save(data, plan)
    print(f"Removed {name} from {settings_file.path(data)}. Tasks that still use it will fail.")
    return int(steps.reload(data) is control.Outcome.FAILED)


def list_secrets(data: Path, *, as_json: bool) -> int:
    """Print the stored secrets of a joined machine, as the API lists those of a server. May raise StartError."""
    rows: dict[str, dict[str, Any]] = {}
    for name, receiver in config.check(settings_file.read(data)).PUNCTUAL_SECRETS:
        row = rows.setdefault(name, {"name": name, "hosts": [], "shell": False})
        if receiver == SHELL:
            row["shell"] = True
        else:
            row["hosts"].append(receiver.removeprefix("https://"))
    Console(url="", as_json=as_json).many(rows.values(), stored_settings.SECRETS)
    return 0


def _secret_name(typed: str) -> str:
    name = typed.upper()
    if not (typed.isascii() and settings.TASK_SECRET_PATTERN.fullmatch(f"{name}@shell")):
        raise StartError("a secret's name is a letter, then letters, digits or _, and must not end with _FILE")
    return name


def _secret_entry(name: str, host: str) -> str:
    entry = f"{name}@{host.lower().removesuffix('/')}"
    if not settings.TASK_SECRET_PATTERN.fullmatch(entry):
        raise StartError(
            "--host: must be one host without a path, such as api.example.com, api.example.com:8443 or"
            " http://intranet:8080, or shell. Repeat --host for several"
        )
    return entry

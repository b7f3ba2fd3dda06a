"""Finds the data folder that the user means, and runs the command."""

import os
import sys
from collections.abc import Mapping
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

import click

from deploy.server import locations
from deploy.server.commands.stored_settings import channels, projects, secrets
from deploy.server.folder import data_folder, settings_file
from deploy.server.supervisor import StartError, command_line
from deploy.server.systemd import accounts, units
from punctual.cli import local_server

LOOPBACK_NAMES = {"localhost", "127.0.0.1", "::1"}


def _default_folder(url: str | None) -> Path:
    """Return the data folder for a call without --data. Raise StartError if the user probably means another server."""
    data = locations.DATA
    if local_server.read(Path(data_folder.CLIENT_SETTINGS)) and not data.exists():
        data = Path()
    service = units.installed()
    if service and not units.service_of(data) and not settings_file.path(data).exists():
        raise StartError(
            f"no server has used {data.resolve()}, and the service uses {service.data}. Name the folder with --data"
        )
    if url and not data_folder.is_joined(data) and not _is_served_from(data, url):
        raise StartError(
            f"PUNCTUAL_URL or --url names another server than that of {data.resolve()}. Secrets, channels and"
            " projects cannot be set over the API. Run this command in the server's folder on its machine, or name its"
            " data folder with --data. With separate processes, set their variables"
        )
    return data


def _is_served_from(data: Path, url: str) -> bool:
    access = local_server.read(data / data_folder.CLIENT_SETTINGS)
    if access is None:
        return False
    own = (access.url, settings_file.read(data).get("PUNCTUAL_PUBLIC_URL", ""))
    try:
        return _address(url) in {_address(each) for each in own if each}
    except ValueError:
        return False


def _address(url: str) -> tuple[str | None, int | None]:
    parts = urlsplit(url)
    return ("localhost" if parts.hostname in LOOPBACK_NAMES else parts.hostname), parts.port


def _run_for_projects(data: Path, action: str, name: str, options: Mapping[str, Any]) -> int:
    if action == "set":
        return projects.set_project(data, name, options["project"])
    if action == "unset":
        return projects.unset_project(data, name)
    return projects.list_projects(data, as_json=options["json"])


@click.command("store", cls=command_line.Command, may_be_empty=("name", "server_url"))
@click.argument("kind")
@click.argument("action")
@click.argument("name", default="")
@click.option("--json", is_flag=True)
@click.option("--host", multiple=True)
@click.option("--default/--no-default", default=None)
@click.option("--project")
@click.option("--data", type=Path)
@click.option("--url", "server_url")
def main(kind: str, action: str, name: str, data: Path | None, **options: Any) -> int:
    """Run the command. `punctual.cli.commands.stored_settings` has checked the arguments, and has their help."""
    try:
        data = data or _default_folder(options["server_url"])
        accounts.leave_root(data)
        if data.is_dir():
            os.scandir(data).close()  # another account's folder would otherwise look as if it had no settings
        if kind == "projects":
            return _run_for_projects(data, action, name, options)
        if action == "list":
            return secrets.list_secrets(data, as_json=options["json"])
        if kind == "channels":
            data_folder.require_server(data, "`punctual channels`")
        if action == "unset":
            return (secrets.unset_secret if kind == "secrets" else channels.unset_channel)(data, name)
        if kind == "secrets":
            return secrets.set_secret(data, name, options["host"])
        return channels.set_channel(data, name, is_default=options["default"])
    except PermissionError as exc:
        print(f"punctual: this account cannot use {exc.filename}. Run this as its owner, or with sudo", file=sys.stderr)
        return 1

"""`punctual join` makes a data folder a machine of another server."""

import os
import sys
import tempfile
import time
from pathlib import Path

import click
from pydantic import SecretStr

from app import settings
from deploy.server import locations, supervisor
from deploy.server.folder import data_folder, settings_file
from deploy.server.joining import connection, join_file
from deploy.server.joining.join_file import JoinFile
from deploy.server.running.reloading import probes
from deploy.server.stores import embedded_stores
from deploy.server.supervisor import StartError, command_line, data_files
from deploy.server.systemd import accounts, invocation
from punctual.cli import prompts

SERVER_FILES = (data_folder.POSTGRESQL, data_folder.REDIS, data_folder.MACHINES, "flower_password")
"""Files that only a server has. It generates the last one even if it has no embedded database."""


def join(file: JoinFile, data: Path, *, yes: bool = False) -> None:
    """Check the connection, and store the file. May raise StartError or OSError."""
    _check_folder(file, data)
    with tempfile.NamedTemporaryFile("w", suffix=".pem") as authority:
        authority.write(file.authority)
        authority.flush()
        path = Path(authority.name)
        if problem := connection.database_problem(file, path) or connection.redis_problem(file, path):
            raise StartError(str(problem))
        is_connected = probes.has_live_worker(SecretStr(file.urls(path)["DATABASE_URL"]), file.name)
    if is_connected and not data_folder.is_in_use(data):  # otherwise it is this folder's worker
        _warn_of_namesake(file.name, yes=yes)
    data_folder.prepare(data, ())
    with data_files.editing(data):
        _check_folder(file, data)  # again, because another command may have used the folder meanwhile
        join_file.store(data, file)
    settings_file.create(data, settings_file.MACHINE_TEMPLATE)


def _warn_of_namesake(name: str, *, yes: bool) -> None:
    """Warn, and raise StartError if a person declines. A script continues, even if it has a terminal."""
    supervisor.print_event(
        "warning:",
        f"another host is connected as {name}. This one takes over its jobs as soon as it stops, even for a restart."
        " Unless this host replaces it, run `punctual machines add` with another name on the server.",
    )
    if yes or not prompts.may_ask():
        return
    print(f"Join as {name} anyway? Without an answer, it joins in {prompts.TIMEOUT} s. [y/N] ", end="", flush=True)
    try:
        answer = prompts.read_line(time.monotonic() + prompts.TIMEOUT)
    except (TimeoutError, EOFError):
        print()
        return
    if answer.lower() not in {"y", "yes"}:
        raise StartError("this host has not joined")


def _check_folder(file: JoinFile, data: Path) -> None:
    """Accept a new folder, one with only settings, or that of the same machine."""
    remedy = "Run this command in another folder, or name one with --data"
    if data_folder.is_joined(data):
        try:
            present = join_file.load(data).name
        except StartError:  # the new file repairs it
            return
        if present != file.name:
            raise StartError(f"{data} has already joined as {present}. {remedy}")
        return
    stored = settings_file.read(data) if data.is_dir() else {}
    has_own_store = any(settings_file.is_set(name, stored) for name in embedded_stores.SERVERS)
    has_files = any(data_folder.has_own(data, name) for name in SERVER_FILES)
    if has_own_store or has_files or (data.is_dir() and data_folder.is_in_use(data)):
        raise StartError(f"{data} already has a server. {remedy}, or delete it if you do not need that server's data")


def _next_steps(file: JoinFile, data: Path) -> str:
    line = invocation.in_this_shell(data).line
    lines = [f"Joined {file.address} as {file.name}. You can now delete the join file."]
    if data_folder.is_in_use(data):
        lines.append("Restart Punctual on this machine to use the new address or login.")
        return "\n".join(lines)
    if not settings.read_setting("PUNCTUAL_SHELL", settings_file.read(data)):
        lines.append(f"To allow commands on this machine, run `{line('config set PUNCTUAL_SHELL=on')}`.")
    lines.append(f"Start its worker with `{line('service install')}` or `{line('server')}`.")
    return "\n".join(lines)


@click.command("punctual join", cls=command_line.Command)
@click.argument("source", metavar="FILE")
@click.option("--data", type=Path, default=locations.DATA, help="Data folder of this machine.")
@click.option("--yes", is_flag=True, help="Do not ask if another host is connected under this name.")
def main(source: str, data: Path, *, yes: bool) -> int:
    """Make this machine a worker of another server.

    FILE is the output of `punctual machines add`, and `-` reads standard input.
    """
    try:
        file = join_file.read(sys.stdin.buffer, "the input") if source == "-" else join_file.read(source, source)
        accounts.leave_root(data)  # only now, because the file may be private
        if data.is_dir():
            os.scandir(data).close()  # another account's folder would otherwise look empty
        join(file, data.resolve(), yes=yes)
        print(_next_steps(file, data))
    except (StartError, OSError) as exc:
        print(f"punctual: {str(exc).removesuffix('.')}.", file=sys.stderr)
        return 1
    return 0

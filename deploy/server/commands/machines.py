"""`punctual machines` lists, adds and removes the machines of the server in a data folder."""

import io
import os
import secrets
import socket
import stat
import sys
from contextlib import ExitStack, redirect_stderr, redirect_stdout, suppress
from pathlib import Path

import click
import psycopg

from app import settings
from app.messages import ASYNC_SUFFIX, DEFAULT_QUEUE
from app.settings import Settings
from deploy.server import supervisor
from deploy.server.commands import config, machine_list
from deploy.server.commands import reload as reload_command
from deploy.server.commands.stored_settings import steps
from deploy.server.folder import configuration, control, data_folder, machine_names, settings_file
from deploy.server.joining import certificates, join_file, ports, register
from deploy.server.joining.join_file import JoinFile
from deploy.server.joining.register import Register
from deploy.server.stores import embedded_postgres, embedded_stores
from deploy.server.supervisor import StartError, command_line, data_files
from deploy.server.systemd import accounts
from punctual.cli import prompts

DATABASE_PORT = 7432
REDIS_PORT = 7379
"""Not the usual ports, because the system's own PostgreSQL and Redis may have those."""


def add(data: Path, name: str, address: str | None) -> JoinFile:
    """Let a machine connect, and return its file. May raise StartError or OSError."""
    given = settings_file.read(data) | steps.environment(data)
    _check_server(data, given)
    stored = configuration.parse(config.EMBEDDED_URLS | given)
    _check_name(name, stored)
    with data_files.editing(data):
        before = register.read(data)
        after = _with_machine(before or _new_register(address, stored.PUNCTUAL_MACHINES_LISTEN), name, address)
        _say(
            f"Machines connect to {after.addresses[-1]} over TLS, on the TCP ports {after.database_port} (PostgreSQL)"
            f" and {after.redis_port} (Redis). Open these in your firewall only for your machines."
        )
        register.write(data, after)
        if not _apply(data, control.Request.ADMIT_MACHINES):
            _undo(data, before)
            raise StartError(f"{name} was not added")
    if before and name in before.passwords:
        _say(f"{name} was added before, so this file has the same login. To replace the login, remove {name} first.")
    else:
        _say(f"Added {name}. Copy the file to that machine, and run `punctual join FILE` there.")
    shared = {setting: settings.read_setting(setting, given) for setting in join_file.SHARED_SETTINGS}
    return JoinFile(
        name=name,
        address=after.addresses[-1],
        database_port=after.database_port,
        redis_port=after.redis_port,
        password=after.passwords[name],
        settings={setting: value for setting, value in shared.items() if value},
        authority=after.authority,
    )


def _check_server(data: Path, given: dict[str, str]) -> None:
    external = [name for name in embedded_stores.SERVERS if settings_file.is_set(name, given)]
    has_shards = settings_file.is_set("PUNCTUAL_SHARD_URLS", given)
    with suppress(psycopg.OperationalError):  # no embedded database runs
        has_shards |= bool(embedded_postgres.shard_setting(embedded_postgres.database_url(data)))
    ports.check_stores(external, has_shards=has_shards)
    if not data_folder.is_in_use(data):
        raise StartError(f"no server runs on {data}. Start it, or name its data folder with --data")


def _check_name(name: str, stored: Settings) -> None:
    if not machine_names.MACHINE_NAME.fullmatch(name):
        raise StartError(
            "a machine's name has up to 46 letters, digits, _ . and -, and begins and ends with a letter or digit"
        )
    if name == socket.gethostname():
        raise StartError(f"{name} is the name of this server. Choose another name for the machine")
    problem = stored.queue_problem(name)
    if name == DEFAULT_QUEUE or name.endswith(ASYNC_SUFFIX):
        problem = f"{name!r} is reserved"
    if problem:
        raise StartError(f"a machine reads the queue with its name, but {problem}. Choose another name")
    if name in stored.PUNCTUAL_SERVER_QUEUES:
        _say(f"warning: the server reads the queue {name} too. Remove it from PUNCTUAL_SERVER_QUEUES to move its jobs.")


def _with_machine(before: Register, name: str, address: str | None) -> Register:
    after = before.model_copy(deep=True)
    for known in after.passwords:
        if known != name and known.lower() == name.lower():
            raise StartError(f"there is already a machine {known}. Write its name in that way, or choose another one")
    if address:
        after.addresses = [*(each for each in after.addresses if each != address), address]
    after.passwords.setdefault(name, secrets.token_urlsafe(32))
    return after


def _new_register(address: str | None, chosen: str | None) -> Register:
    if address is None:
        raise StartError("name the address at which other machines reach this server: --address server.example.com")
    listening = register.listening_addresses([address], chosen)
    with ExitStack() as stack:  # it keeps the first port open, so that the second one differs
        database_port = _choose_port(listening, DATABASE_PORT, stack)
        redis_port = _choose_port(listening, REDIS_PORT, stack)
    authority, key = certificates.create_authority()
    return Register(
        addresses=[address],
        database_port=database_port,
        redis_port=redis_port,
        passwords={},
        authority=authority,
        authority_key=key,
    )


def _choose_port(listening: list[str], usual: int, stack: ExitStack) -> int:
    for port in (usual, *secrets.SystemRandom().sample(supervisor.PORTS, 100)):
        with suppress(StartError):
            ports.listen(listening, port, stack)
            return port
    raise StartError(f"cannot listen on any port of {listening[0]}. Check --address and PUNCTUAL_MACHINES_LISTEN")


def _undo(data: Path, before: Register | None) -> None:
    if before is None:
        (data / data_folder.MACHINES).unlink()
    else:
        register.write(data, before)
    with redirect_stderr(io.StringIO()):  # it may repeat the error
        _apply(data, control.Request.REVOKE_MACHINES)


def remove(data: Path, name: str, *, yes: bool) -> None:
    """End the access of a machine. May raise StartError or OSError."""
    try:
        _containing(data, name)
    except StartError:
        if data_folder.is_in_use(data) and register.read(data):  # an earlier removal may have been interrupted
            _apply(data, control.Request.REVOKE_MACHINES)
        raise
    if not yes:
        _confirm(name)
    with data_files.editing(data):
        machines = _containing(data, name)
        del machines.passwords[name]
        register.write(data, machines)
        if data_folder.is_in_use(data) and not _apply(data, control.Request.REVOKE_MACHINES):
            raise StartError(f"{name} is removed, but can still connect. Restart the server to end its access")
    print(f"Removed {name}. Its tasks stay, so move them to another queue or delete them.")


def _containing(data: Path, name: str) -> Register:
    machines = register.read(data)
    if machines is None or name not in machines.passwords:
        raise StartError(f"there is no machine {name!r}. `punctual machines` lists them")
    return machines


def _confirm(name: str) -> None:
    consequence = (
        f"{name} loses its access at once, and its running jobs count as lost, but go on until its worker stops."
    )
    if not prompts.may_ask():
        raise StartError(f"{consequence} To remove it, add --yes")
    try:
        answer = input(f"{consequence} Remove it? [y/N] ")
    except EOFError:
        answer = ""
    if answer.strip().lower() not in {"y", "yes"}:
        raise StartError(f"{name} was not removed")


def _apply(data: Path, request: control.Request) -> bool:
    with redirect_stdout(sys.stderr):  # standard output is the join file
        return control.update_machines(data, request)


def _say(text: str) -> None:
    print(text, file=sys.stderr, flush=True)


def _protect_output() -> None:
    """Make the file private that the shell has created for `>FILE`."""
    with suppress(OSError):
        status = os.fstat(sys.stdout.fileno())
        if stat.S_ISREG(status.st_mode) and status.st_size == 0:
            os.fchmod(sys.stdout.fileno(), 0o600)


def _run(action: str, name: str, address: str | None, data: Path, *, yes: bool, as_json: bool) -> None:
    if action == "add":
        _protect_output()  # first, because root's file cannot be changed afterwards
    accounts.leave_root(data)
    if not data.is_dir():
        raise StartError(f"there is no data folder {data}. Run this in the server's folder, or name it with --data")
    os.scandir(data).close()  # another account's folder would otherwise look as if it had no machines
    data_folder.require_server(data, "`punctual machines`")
    if action == "add":
        address = machine_names.parse_address(address) if address else None
        print(add(data, name, address).render(), end="", flush=True)
    elif action == "remove":
        remove(data, name, yes=yes)
    else:
        machine_list.show(data, as_json=as_json)


@click.command("punctual machines", cls=command_line.Command)
@click.argument("action", type=click.Choice(["list", "add", "remove"]), default="list", metavar="[ACTION]")
@click.argument("name", default="")
@click.option(
    "--address", metavar="HOST", help="Host name or IP address at which machines reach this server. Default: as before."
)
@click.option("--yes", is_flag=True, help="Remove without asking.")
@click.option("--json", "as_json", is_flag=True, help="Print the list as JSON.")
@click.option("--data", type=Path, help="Data folder. Default: .data, or that of the service.")
def main(action: str, name: str, address: str | None, data: Path | None, **flags: bool) -> int:
    """List, add or remove the machines of this server.

    ACTION is `list` (the default), `add`, which prints the join file, or `remove`. NAME is the name of the machine, and
    of its queue.
    """
    if (action == "list") == bool(name):
        raise click.UsageError("add and remove need the name of a machine, and list takes none.")
    if address and action != "add":
        raise click.UsageError("--address belongs to add.")
    try:
        _run(action, name, address, (data or reload_command.default_data()).resolve(), **flags)
    except PermissionError as exc:
        print(f"punctual: this account cannot use {exc.filename}. Run this as its owner, or with sudo", file=sys.stderr)
        return 1
    except KeyboardInterrupt:
        if action != "list":
            print("punctual: interrupted. The change may be incomplete, so repeat the command", file=sys.stderr)
        raise
    return 0

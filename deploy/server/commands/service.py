"""`punctual service install` and `uninstall`."""

import os
import shlex
import subprocess
from collections.abc import Collection, Mapping, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any

import click
from pydantic import SecretStr

from app import settings
from deploy.server import locations, supervisor
from deploy.server.backups import backup
from deploy.server.folder import data_folder, settings_file
from deploy.server.joining import connection, join_file
from deploy.server.stores import database, embedded_postgres, embedded_stores, packages
from deploy.server.supervisor import StartError, command_line, data_files
from deploy.server.systemd import accounts, units

SYSTEMD = Path("/run/systemd/system")
"""The folder that exists if systemd has booted the machine."""

DEFAULT_PORT = 8000
PORTS = click.IntRange(1024, 65535)
"""The ports that need no privileges."""

DEFAULT_KEEP = 14

START = (
    ("systemctl", "daemon-reload"),
    ("systemctl", "enable", "--quiet", units.SERVER, units.TIMER),
    ("systemctl", "restart", units.SERVER),
    ("systemctl", "start", units.TIMER, units.BACKUP),  # the first backup shows that backups work
)

START_MACHINE = (
    ("systemctl", "daemon-reload"),
    ("systemctl", "enable", "--quiet", units.SERVER),
    ("systemctl", "restart", units.SERVER),
)

INSTALLED_MACHINE = """
The worker of {name} runs as {user}, and starts with the machine.

  log        journalctl -u punctual, and {log}
  check      punctual doctor
"""

INSTALLED = """
Punctual runs as {user}, and starts with the machine. Each day it makes a backup, and keeps the newest {keep}.

  pages      http://127.0.0.1:{port}/
  admin key  in {data}/admin_key
  backups    {data}/backups   (copy them to another machine)
  log        journalctl -u punctual
  check      punctual doctor

For TLS, install Caddy and put this into /etc/caddy/Caddyfile, with your own host name:

  punctual.example.com {{
      respond /metrics 404
      reverse_proxy 127.0.0.1:{port}
  }}

Then run:

  punctual config set PUNCTUAL_PUBLIC_URL=https://punctual.example.com PUNCTUAL_TRUSTED_PROXIES=1{data_option}
  punctual reload{data_option}
  systemctl reload caddy
"""


def install(data: Path, user: str | None, port: int | None, keep: int | None, *, dry_run: bool) -> None:
    """Write the units and start them. All checks come before the first change. May raise StartError."""
    if not dry_run:
        _require_systemd("install")
    service = _plan(data, user, keep)
    if data_folder.is_joined(service.data):
        if port or keep:
            supervisor.print_event("note:", "--port and --keep have no effect on a joined machine.")
        _install_machine(service, dry_run=dry_run)
        return
    data, user = service.data, service.user
    stored = settings_file.read(data)
    port = port or _stored_port(stored)
    if not units.installed():  # afterwards tasks can edit the settings, so only the service's account may use them
        database.refuse_foreign(stored, data)
    _warn_of_environment(stored)
    files = _render(service)
    preparation = _preparation(service, stored)
    if dry_run:
        print(*(f"# {path}\n{text}" for path, text in files.items()), sep="\n")
        print(f"# {settings_file.path(data)} gets this line\nPORT={port}\n")
        print("# Commands", *map(shlex.join, [*preparation, *START]), sep="\n")
        return
    accounts.check_access(user, service.folder, data)
    _check_free(data, stored, port)
    servers = {server for name, server in embedded_stores.SERVERS.items() if not settings_file.is_set(name, stored)}
    embedded_stores.fetch_programs(data, servers, yes=True)  # now, because the service's account cannot do that
    _run(preparation)
    _prepare_data(data, user, port)
    _write_units(_render(service))  # again, because programs may have been fetched
    print("  starting the service, and making a backup", flush=True)
    earlier_backups = set(backup.backups(data / data_folder.BACKUPS))
    _run(START, remedy="`journalctl -u punctual -u punctual-backup -n 20` and `punctual doctor` show the reason")
    _mark_empty_backup(data, earlier_backups)
    data_option = "" if data == locations.DATA.resolve() else f" --data {shlex.quote(str(data))}"
    print(INSTALLED.format(user=user, keep=service.keep, port=port, data=data, data_option=data_option))


def _mark_empty_backup(data: Path, earlier: Collection[Path]) -> None:
    """Rename the backup of a server without tasks. It would look like the newest one of the server that it replaces."""
    folder = data / data_folder.BACKUPS
    if backup.folder_of(folder, 1).exists():  # another shard may have tasks
        return
    if database.query(SecretStr(embedded_postgres.database_url(data)), backup.HAS_TASKS) == [(False,)]:
        for path in set(backup.backups(folder)).difference(earlier):
            path.rename(folder / backup.EMPTY_NAME)


def _install_machine(service: units.Service, *, dry_run: bool) -> None:
    """Install the service of a joined machine, which has no databases, no port and no backups."""
    data, user = service.data, service.user
    file = join_file.load(data)
    _warn_of_environment(settings_file.read(data))
    files = units.render(service)
    preparation: list[Sequence[str]] = [] if accounts.find(user) else [accounts.CREATE]
    if accounts.is_new_machine(data):
        preparation.append(("chown", "-R", f"{user}:", str(data)))
    if dry_run:
        print(*(f"# {path}\n{text}" for path, text in files.items()), sep="\n")
        print("# Commands", *map(shlex.join, [*preparation, *START_MACHINE]), sep="\n")
        return
    accounts.check_access(user, service.folder, data)
    _check_unused(data)
    _run(preparation)
    _write_units(files)
    print("  starting the service", flush=True)
    _run(START_MACHINE, remedy="`journalctl -u punctual -n 20` and `punctual doctor` show the reason")
    print(INSTALLED_MACHINE.format(name=file.name, user=user, log=data / data_folder.WORKER_LOG))
    if problem := connection.database_problem(file, join_file.path(data)):
        supervisor.print_event("warning:", f"the worker waits for its server: {problem}")


def _write_units(files: Mapping[Path, str]) -> None:
    for path, text in files.items():
        data_files.write_private_file(path, text)
        path.chmod(0o644)
        print(f"  wrote {path}", flush=True)


def _plan(data: Path, user: str | None, keep: int | None) -> units.Service:
    """Return the service to install. A repeated installation keeps the folder and the number of backups."""
    data, present = data.resolve(), units.installed()
    if foreign := units.foreign_files():
        raise StartError(f"{foreign[0]} was not written by this command. Nothing was changed. Move it away first")
    if present and present.data != data:
        raise StartError(
            f"the service uses the data folder {present.data}. Name it with --data, or run `punctual service uninstall`"
        )
    folder, earlier_keep = (present.folder, present.keep) if present else (Path.cwd(), DEFAULT_KEEP)
    user = accounts.choose(user, data, folder)
    return units.Service(user=user, folder=folder, data=data, keep=keep or earlier_keep)


def _preparation(service: units.Service, stored: Mapping[str, str]) -> list[Sequence[str]]:
    """Return the commands that create the account, and that keep the data's PostgreSQL installed."""
    commands: list[Sequence[str]] = [] if accounts.find(service.user) else [accounts.CREATE]
    if settings_file.is_set("DATABASE_URL", stored):
        return commands
    if package := embedded_postgres.autoremovable_package(service.data):
        commands.append(("apt-mark", "manual", package))
    return commands


def _render(service: units.Service) -> dict[Path, str]:
    return units.render(replace(service, programs=packages.fetched_folder()))


def _require_systemd(action: str) -> None:
    if not SYSTEMD.is_dir():
        raise StartError("systemd does not run on this machine. Let your supervisor run `punctual server --service`")
    if os.geteuid() != 0:
        raise StartError(f"service {action} needs root. Run it with sudo, or add --dry-run to print its steps")


def _stored_port(stored: Mapping[str, str]) -> int:
    try:
        return int(PORTS(settings.read_setting("PORT", stored) or DEFAULT_PORT))
    except (ValueError, click.BadParameter) as exc:
        reason = str(exc).removesuffix(".")
        raise StartError(f"PORT in {data_folder.SETTINGS}: {reason}. Choose another one with --port") from None


def _warn_of_environment(stored: Mapping[str, str]) -> None:
    names = {name for name in os.environ if name.startswith("PUNCTUAL_") or name in embedded_stores.SERVERS}
    if lost := sorted(names - settings.CLIENT_VARIABLES - {"PUNCTUAL_KEY_FILE"} - stored.keys()):
        supervisor.print_event(
            "warning:", f"the service does not get {', '.join(lost)} from this shell. Use `punctual config set`."
        )


def _check_unused(data: Path) -> None:
    """Raise StartError if another server than the service uses the data."""
    if not data_folder.is_in_use(data):
        return
    if not units.installed() or subprocess.call(["systemctl", "is-active", "--quiet", units.SERVER]):  # noqa: S607
        raise StartError(f"a server is running on {data}: stop it first")


def _check_free(data: Path, stored: Mapping[str, str], port: int) -> None:
    """Raise StartError if the data or the port is in use, except by the service itself."""
    _check_unused(data)
    if data_folder.is_in_use(data) and port == _stored_port(stored):
        return
    if supervisor.free_port(stored.get("HOST", "127.0.0.1"), port) != port:
        raise StartError(f"port {port} is in use: choose another one with --port")


def _prepare_data(data: Path, user: str, port: int) -> None:
    account = accounts.find(user)
    assert account is not None
    if not data.exists():
        data_folder.prepare(data, ())
        data.chmod(0o700)
        for path in (*data.iterdir(), data):
            os.chown(path, account.pw_uid, account.pw_gid)
    settings_file.update(data, {"PORT": str(port), "PORT_FILE": None})


def uninstall(*, dry_run: bool) -> None:
    """Stop the service and remove its units. The data and the account stay. May raise StartError."""
    own = [name for name in reversed(units.NAMES) if units.is_own(units.FOLDER / name)]
    for path in units.foreign_files():
        supervisor.print_event("note:", f"{path} stays, because `punctual service install` did not write it.")
    if not own:
        print("The service is not installed.")
        return
    present = units.installed()
    commands = [
        ("systemctl", "disable", "--quiet", "--now", *own),
        ("rm", *(str(units.FOLDER / name) for name in own)),
        ("systemctl", "daemon-reload"),
    ]
    if dry_run:
        print(*map(shlex.join, commands), sep="\n")
        return
    _require_systemd("uninstall")
    print("  stopping the service", flush=True)
    _run(commands)
    # systemd would still list a unit that has failed, and rejects the names of the others
    subprocess.call(["systemctl", "reset-failed", *own], stderr=subprocess.DEVNULL)  # noqa: S607
    print("The service is removed.")
    if present:
        print(f"The data and backups in {present.data} stay, and so does the account {present.user}.")


def _run(commands: Sequence[Sequence[str]], remedy: str = "Its output is above") -> None:
    env = os.environ | {"PATH": f"{os.environ.get('PATH', os.defpath)}:/usr/sbin"}  # `su` omits the folder of useradd
    for command in commands:
        if subprocess.call(command, env=env):
            raise StartError(f"`{shlex.join(command)}` failed. {remedy}")


@click.command("punctual service", cls=command_line.Command)
@click.argument("action", type=click.Choice(["install", "uninstall"]), metavar="ACTION")
@click.option("--dry-run", is_flag=True, help="Print the files and commands, and change nothing.")
@click.option("--data", type=Path, default=locations.DATA, help="Folder for data and secrets.")
@click.option("--user", metavar="NAME", help="Account of the service. Default: the folder's owner; for root: punctual.")
@click.option("--port", type=PORTS, metavar="N", help="Port of the web UI and API. Default: the stored PORT, or 8000.")
@click.option(
    "--keep", type=click.IntRange(min=1), metavar="N", help="Number of backups to keep. Default: as before, or 14."
)
def main(action: str, *, dry_run: bool, **choices: Any) -> int:
    """Run the server of the current folder with systemd, and back it up daily.

    ACTION is `install`, or `uninstall`, which keeps the data.
    """
    if action == "install":
        install(**choices, dry_run=dry_run)
    else:
        uninstall(dry_run=dry_run)
    return 0

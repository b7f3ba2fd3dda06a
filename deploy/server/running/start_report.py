"""The lines that a server prints while it starts."""

import sys
from collections.abc import Mapping, Sequence
from contextlib import suppress
from functools import cache
from pathlib import Path

from app import machine
from app.access import sign_in_links
from app.settings import read_setting
from deploy.server import supervisor
from deploy.server.folder import data_folder
from deploy.server.folder.address import ServerAddress
from deploy.server.stores import embedded_postgres
from deploy.server.systemd import invocation

SERVICE_SETTINGS = {"database": "DATABASE_URL", "redis": "REDIS_URL", "broker": "BROKER_URL"}
"""The settings with the addresses of the services that `/readyz` checks."""

MIN_MEMORY = 900 * 10**6
"""Bytes. A machine that is sold as 1 GB has a little less."""


@cache  # only once for each service
def unavailable(service: str) -> None:
    step(f"waiting for {SERVICE_SETTINGS[service]}: no connection; the logs contain the reason")


def step(text: str) -> None:
    with suppress(OSError):  # the reader of the output may be gone, which must not stop the processes
        print(f"  {text}", flush=True)


def processes(names: Sequence[str], logs: Path) -> None:
    step(f"starting {'the processes' if sys.stdout.isatty() else ', '.join(names)}; their logs are in {logs}")


def ready(data: Path, address: ServerAddress) -> None:
    """Show a person the link to open. Programs that read the output get all addresses and secrets."""
    if not sys.stdout.isatty():
        _list_addresses(address)
        return
    key = _origin(data / "admin_key", address.admin_key, "PUNCTUAL_ADMIN_KEY")
    minutes = sign_in_links.LIFETIME // 60
    lines = [
        "\nPunctual is ready. Ctrl-C stops all of it.\n",
        f"  sign in    {address.sign_in}\n",
        f"The link works once, within {minutes} minutes. Later, open {address.page} with the key in {key}.",
    ]
    if address.flower_login:
        login, _, password = address.flower_login.partition(":")
        origin = _origin(data / "flower_password", password, "FLOWER_BASIC_AUTH")
        lines.append(f"Flower is at {address.flower}, for the user {login} with the password in {origin}.")
    lines.append(f"`{invocation.in_this_shell(data).line('reload')}` applies new code and settings.\n")
    print("\n".join(lines), flush=True)


def _origin(file: Path, secret: str, setting: str) -> str:
    """Return the file with a generated secret, or else the setting that has replaced it."""
    return str(file) if file.exists() and file.read_bytes() == secret.encode() else setting


def _list_addresses(address: ServerAddress) -> None:
    login, _, password = address.flower_login.partition(":")
    minutes = sign_in_links.LIFETIME // 60
    flower = f"  Flower     {address.flower}   (user {login}, password {password})\n" if login else ""
    print(
        f"\nPunctual is ready. Ctrl-C stops all of it.\n\n"
        f"  pages      {address.page}\n"
        f"  sign in    {address.sign_in}   (works once, within {minutes} minutes)\n"
        f"  API        {address.api}   (browse it at {address.page}api/docs)\n"
        f"{flower}"
        f"  admin key  {address.admin_key}\n",
        flush=True,
    )


def service_ready(address: ServerAddress) -> None:
    """Print no key, password or link that signs in, because others may read the journal."""
    print(f"Punctual is ready at {address.page}", flush=True)


def services(data: Path, env: Mapping[str, str], embedded: Mapping[str, str]) -> None:
    """Print the database and the broker in use, without their credentials. A terminal gets only configured ones."""
    for service, name in SERVICE_SETTINGS.items():
        url = read_setting(name, env) or ""
        scheme, _, rest = url.partition("://")
        # an @ after the host may belong to a password on either side of it
        is_ambiguous = "@" in rest.partition("?")[2]
        host = "…" if is_ambiguous else rest.partition("?")[0].rpartition("@")[2]
        place = f"{scheme}://{host}" if rest else "…"
        if name not in embedded:
            step(f"{service}: {place}, as configured")
        elif sys.stdout.isatty():
            continue
        elif service == "database":
            step(f"{service}: embedded PostgreSQL in {data.resolve() / embedded_postgres.FOLDER}")
        else:
            hint = f" (its password is in {data.resolve() / 'client.env'})" if service == "broker" else ""
            step(f"{service}: embedded Redis at {place}{hint}")


def small_memory(*, is_service: bool) -> None:
    limit = machine.memory_limit()
    if limit >= MIN_MEMORY:
        return
    advice = "" if is_service else " With --service, it needs less."
    supervisor.print_event(
        "warning:",
        f"this machine or container has only {limit // 10**6} MB of memory, but the server needs 1 GB."
        f" The kernel may kill jobs, and runs may start late.{advice}",
    )


def foreign_files(data: Path) -> None:
    if names := data_folder.foreign_files(data):
        examples = ", ".join(names[:3]) + (", …" if names[3:] else "")
        supervisor.print_event(
            "warning:",
            f"{data.resolve()} also contains files that Punctual did not create ({examples}). They stay as they are."
            " A separate folder for --data keeps Punctual's secrets and database apart from them.",
        )

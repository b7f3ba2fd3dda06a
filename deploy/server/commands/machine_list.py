"""The list that `punctual machines` prints."""

from datetime import UTC, datetime
from pathlib import Path
from typing import Any

from pydantic import SecretStr
from sqlalchemy import func, select

from app import errors, json_values
from app.monitoring import duplicate_machines, machines
from app.monitoring.duplicate_machines import Host
from app.monitoring.machines import Contact
from deploy.server import supervisor
from deploy.server.joining import register
from deploy.server.stores import database, embedded_postgres
from punctual.cli import output
from punctual.cli.console import Console

COLUMNS: dict[str, output.Column] = {
    "machine": "name",
    "status": "status",
    "queues": lambda row: ",".join(row["queues"]) or None,
    "release": "release",
    "last contact": lambda row: f"{datetime.fromisoformat(row['last_contact']).astimezone(UTC):%Y-%m-%dT%H:%M:%SZ}",
}

UNKNOWN = Contact(None, None, [], is_present=False)


def show(data: Path, *, as_json: bool) -> None:
    """May raise StartError."""
    known = register.read(data)
    joined = sorted(known.passwords) if known else []
    contacts, duplicates = _read_states(data) if joined else ({}, {})
    console = Console(url="", as_json=as_json)
    console.many([_row(name, contacts.get(name), duplicates.get(name, [])) for name in joined], COLUMNS)
    for name, hosts in sorted(duplicates.items()):
        supervisor.print_event("warning:", f"{duplicate_machines.describe(name, hosts)}. {duplicate_machines.REMEDY}")
    if not joined and not as_json:
        console.say("Add a machine with `punctual machines add NAME --address HOST`.")


def _read_states(data: Path) -> tuple[dict[str, Contact], dict[str, list[Host]]]:
    try:
        with database.reading(SecretStr(embedded_postgres.database_url(data))) as session:
            now = session.scalars(select(func.clock_timestamp())).one()
            return machines.contacts(session, now), duplicate_machines.find(session, now)
    except errors.Unavailable:
        supervisor.print_event("note:", "the server is not running, so the states are unknown")
        return {}, {}


def _row(name: str, contact: Contact | None, duplicate_hosts: list[Host]) -> dict[str, Any]:
    seen_at, release, queues, _ = contact or UNKNOWN
    return {
        "name": name,
        "status": _status(contact),
        "queues": queues,
        "release": release,
        "last_contact": json_values.format_time(seen_at) if seen_at else None,
        "duplicate_hosts": [str(host) for host in duplicate_hosts],
    }


def _status(contact: Contact | None) -> str:
    if contact is None:
        return "unknown"
    if contact.is_present:
        return "connected"
    return "absent" if contact.seen_at else "never connected"

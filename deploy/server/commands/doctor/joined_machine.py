"""The checks of a joined machine's connection and worker. The server's `doctor` checks everything else."""

from collections.abc import Iterator
from pathlib import Path

from sqlalchemy import func, select

from app import errors
from app.monitoring import clocks, duplicate_machines, machines
from deploy.server.commands.doctor.findings import Finding, ok, problem, skipped, warning
from deploy.server.folder import data_folder
from deploy.server.folder.configuration import Configuration
from deploy.server.joining import connection, join_file
from deploy.server.stores import database


def examine(data: Path, config: Configuration, *, is_running: bool) -> Iterator[Finding]:
    file = join_file.load(data)
    found = {
        "PostgreSQL": connection.database_problem(file, join_file.path(data)),
        "Redis": connection.redis_problem(file, join_file.path(data)),
    }
    for subject, fault in found.items():
        if fault is None:
            yield ok(subject, f"{file.address} accepts the login of {file.name} over TLS")
        else:
            yield problem(subject, fault.text, f"{fault.remedy}.")
    if found["PostgreSQL"] or not is_running:
        yield skipped("queues", "the worker can be checked only while it runs and reaches its server")
        return
    try:
        with database.reading(config.settings.DATABASE_URL) as session:
            now = session.scalars(select(func.clock_timestamp())).one()
            difference = abs(clocks.clock_difference(now))
            contact = machines.contacts(session, now).get(file.name)
            hosts = duplicate_machines.find(session, now).get(file.name)
    except errors.Unavailable as exc:
        yield problem("PostgreSQL", str(exc), "Run `punctual doctor` on the server.")
        return
    if difference >= clocks.TOLERANCE:
        text = f"the server's clock and this machine's differ by {difference.total_seconds():.0f} s"
        yield warning("clock", text, "Synchronise both with a time server.")
    if hosts:
        yield warning("machines", duplicate_machines.describe(file.name, hosts), duplicate_machines.REMEDY)
    if contact and contact.is_present:
        yield ok("queues", f"the worker consumes {', '.join(contact.queues)}")
    else:
        yield problem("queues", "the worker does not report to the server", f"Read {data / data_folder.WORKER_LOG}.")

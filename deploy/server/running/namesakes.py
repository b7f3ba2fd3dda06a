"""Keeps a host from working while another one is connected under its name. See `app.monitoring.duplicate_machines`."""

import json
import math
import secrets
import socket
import time

import psycopg
from pydantic import SecretStr

from app.monitoring import duplicate_machines, nodes
from deploy.server import supervisor
from deploy.server.running.reloading import probes
from deploy.server.stores import database
from deploy.server.systemd import notifications

RETRY_INTERVAL = 1.0

RETURN_TIME = 15.0
"""Seconds in which the working host announces itself again after an outage of PostgreSQL."""


def wait(url: SecretStr, name: str, manager: notifications.Manager, *, follows_outage: bool) -> str | None:
    """Wait until no worker has this name. Return the description of this host, or None if the connection fails."""
    host_name = socket.gethostname()
    try:
        with database.connect(url, application_name=duplicate_machines.WAITING_PREFIX + host_name) as connection:
            connection.autocommit = True
            start_at = time.monotonic() + (RETURN_TIME if follows_outage else 0)
            warn_at = start_at + nodes.MAX_SILENCE.total_seconds()  # until then, it may be a killed predecessor
            while connection.execute(probes.NODES, (nodes.MAX_SILENCE, name)).rowcount or time.monotonic() < start_at:
                if time.monotonic() > warn_at:
                    warn_at = math.inf
                    problem = f"another machine is connected as {name}. Each machine needs its own name and join file"
                    supervisor.print_event("waiting:", problem)
                    manager.report_ready()
                time.sleep(RETRY_INTERVAL)
            [(address,)] = connection.execute("SELECT host(inet_client_addr())")
    except psycopg.Error:
        time.sleep(RETRY_INTERVAL)
        return None
    return json.dumps({"id": secrets.token_hex(8), "name": host_name, "address": address})

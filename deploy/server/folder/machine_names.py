"""The names of machines and their logins, and the addresses of a server."""

import ipaddress
import re

from deploy.server.supervisor import StartError

LOGIN_PREFIX = "punctual_machine_"

MACHINE_NAME = re.compile(r"[A-Za-z0-9]([A-Za-z0-9_.-]{0,44}[A-Za-z0-9])?")
"""With its prefix, a name must fit into the 63 bytes of a PostgreSQL role."""

HOST_NAME = re.compile(r"(?=.{1,253}$)(?![\d.]+$)[a-z0-9]([a-z0-9-]*[a-z0-9])?(\.[a-z0-9]([a-z0-9-]*[a-z0-9])?)*")


def login(machine: str) -> str:
    """Return a machine's user in PostgreSQL and Redis."""
    return LOGIN_PREFIX + machine


def parse_address(text: str) -> str:
    """Return a host name or an IP address as a certificate contains it. May raise StartError."""
    host = text.lower().removeprefix("[").removesuffix("]").removesuffix(".")
    if HOST_NAME.fullmatch(host):
        return host
    try:
        address = ipaddress.ip_address(host)
    except ValueError:
        address = None
    if address is None or address.is_unspecified or "%" in host:
        raise StartError(
            "the address must be the host name or IP address at which other machines reach the server, without a"
            " scheme or a port, such as server.example.com"
        )
    return str(address)


def loopback_address(host: str) -> str | None:
    """Return the IP address for a host that only this machine can reach, otherwise None."""
    if host == "localhost":
        return "127.0.0.1"
    if HOST_NAME.fullmatch(host) or not ipaddress.ip_address(host).is_loopback:
        return None
    return host

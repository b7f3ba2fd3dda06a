"""Translate the URL of a database from PostgreSQL's syntax to SQLAlchemy's."""

import re

from app.settings import formats

# The login is that of SQLAlchemy's pattern, which permits / and ? in a password.
_URL = re.compile(r"(\w+\+psycopg://(?:[^:/]*(?::[^@]*)?@)?)([^/?]*)([^?]*)\??(.*)")
_SERVER = re.compile(r"(\[[^\]]+\]|[^:\[\]]+)(?::(\d*))?")


def for_sqlalchemy(url: str) -> str:
    """Name our driver, and move a list such as `one:5432,two:5432` to the query, where SQLAlchemy reads it."""
    url = re.sub(r"^postgres(ql)?://", formats.DATABASE_SCHEMES[0], url)
    parts = _URL.fullmatch(url)
    if not parts:
        return url
    start, servers, path, query = parts.groups()
    if "," not in servers or _SERVER.fullmatch(servers):  # SQLAlchemy reads `one,two:6432` as one port for both
        return url
    hosts, ports = [], []
    for server in servers.split(","):
        address = _SERVER.fullmatch(server)
        if not address:
            return url
        hosts.append(address[1].strip("[]"))
        ports.append(address[2] or "")
    return f"{start}{path}?host={','.join(hosts)}&port={','.join(ports)}&{query}".removesuffix("&")

"""The join file: the text that `machines add` prints and `join` stores. It makes a data folder a joined machine."""

import re
import ssl
from collections.abc import Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import BinaryIO
from urllib.parse import quote, urlencode

from sqlalchemy import URL

from deploy.server.folder import data_folder, git_ignore, machine_names
from deploy.server.stores import embedded_postgres, embedded_stores
from deploy.server.supervisor import StartError, data_files
from punctual.text import text_files

FORMAT = "1"

SHARED_SETTINGS = ("PUNCTUAL_QUEUE_PREFIX", "PUNCTUAL_BROKER_KEY_PREFIX", "PUNCTUAL_BUCKETS")
"""The settings in which all workers must agree with the server."""

HEADING = "# Punctual join file. It contains a password, so keep it private, and delete it after `punctual join`."

FIELDS = {
    "name": machine_names.MACHINE_NAME.pattern,
    "address": r"\S+",
    "database_port": r"[1-9][0-9]{0,3}|[1-5][0-9]{4}",
    "redis_port": r"[1-9][0-9]{0,3}|[1-5][0-9]{4}",
    "password": r"[A-Za-z0-9_-]{43}",
}

_CERTIFICATE = re.compile(r"-----BEGIN CERTIFICATE-----.+?-----END CERTIFICATE-----", re.DOTALL)


@dataclass(frozen=True, kw_only=True)
class JoinFile:
    """The server's address and authority, and the login of one machine."""

    name: str
    address: str
    database_port: int
    redis_port: int
    password: str = field(repr=False)
    settings: Mapping[str, str]
    authority: str = field(repr=False)

    def render(self) -> str:
        """Return the text. The certificate is last, so that its last line proves that the file is complete."""
        values = {"format": FORMAT, **{name: getattr(self, name) for name in FIELDS}, **self.settings}
        lines = [HEADING, *(f"{name}={value}" for name, value in values.items()), self.authority]
        return "\n".join(lines)

    def urls(self, authority: Path) -> dict[str, str]:
        """Return the addresses of the server's databases. `authority` is a file with its certificate."""
        database = URL.create(
            "postgresql+psycopg",
            username=machine_names.login(self.name),
            password=self.password,
            host=self.address,
            port=self.database_port,
            database=embedded_postgres.DATABASE,
            # the last two replace a project's PG variables
            query={
                "sslmode": "verify-full",
                "sslrootcert": str(authority),
                "gssencmode": "disable",
                "options": "-csearch_path=public",
            },
        )
        urls = {"DATABASE_URL": database.render_as_string(hide_password=False)}
        host = f"[{self.address}]" if ":" in self.address else self.address
        options = urlencode({"ssl_ca_certs": authority, "ssl_cert_reqs": "required"}, quote_via=quote)
        for name, number in embedded_stores.REDIS_DATABASES.items():
            urls[name] = (
                f"rediss://{machine_names.login(self.name)}:{self.password}@{host}:{self.redis_port}/{number}?{options}"
            )
        return urls


def read(source: str | BinaryIO, label: str) -> JoinFile:
    """Read a path or a stream. Raise StartError with a message that quotes no line, because one is the password."""
    try:
        text = text_files.read(source, max_bytes=text_files.MIB)
    except text_files.Unreadable as exc:
        raise StartError(f"{label} cannot be read: {exc}") from None
    lines = [line.strip() for line in text.splitlines() if line.strip()]
    if not lines:
        raise StartError(f"{label} is empty. Check whether `punctual machines add` has printed an error")
    pairs = [line.partition("=") for line in lines]
    values = {name.strip(): value.strip() for name, _, value in pairs}
    if values.get("format", FORMAT) != FORMAT and re.fullmatch(r"[0-9]+", values["format"]):
        raise StartError(f"{label} belongs to a newer release. Install the server's release on this machine")
    if len({value for name, _, value in pairs if name == "name"}) > 1:
        raise StartError(f"{label} has the logins of several machines. Save each one in its own file")
    certificate = _CERTIFICATE.search("\n".join(lines))
    has_fields = all(re.fullmatch(pattern, values.get(name, "")) for name, pattern in FIELDS.items())
    if not (has_fields and certificate and _is_certificate(certificate[0])):
        raise StartError(
            f"{label} is cut off, damaged or no join file. Run `punctual machines add NAME >FILE` on the server, and"
            " copy that whole file"
        )
    return JoinFile(
        name=values["name"],
        address=machine_names.parse_address(values["address"]),
        database_port=int(values["database_port"]),
        redis_port=int(values["redis_port"]),
        password=values["password"],
        settings={name: values[name] for name in SHARED_SETTINGS if values.get(name)},
        authority=f"{certificate[0]}\n",
    )


def _is_certificate(text: str) -> bool:
    try:
        ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT).load_verify_locations(cadata=text)
    except (ssl.SSLError, TypeError):  # TypeError: it is not ASCII
        return False
    return True


def load(data: Path) -> JoinFile:
    """Return the file of a joined machine. May raise StartError."""
    return read(str(path(data)), str(path(data)))


def path(data: Path) -> Path:
    """Return the stored file. It is also the file of the authority, because OpenSSL skips the other lines."""
    return data / data_folder.JOIN_FILE


def store(data: Path, file: JoinFile) -> None:
    git_ignore.add_later(data, data_folder.JOIN_FILE)
    data_files.write_for_owner(path(data), file.render())

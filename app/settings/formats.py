"""The formats of the values of settings, and their parsers."""

import base64
import re
from contextlib import suppress
from dataclasses import dataclass, field
from urllib.parse import unquote, urlsplit

from pydantic import SecretStr, TypeAdapter, ValidationError

from punctual.execution import project_targets

DATABASE_SCHEMES = ("postgresql+psycopg://", "postgresql://", "postgres://")
BROKER_SCHEMES = ("amqp://", "amqps://", "redis://", "rediss://", "redis+socket://")
EXTERNAL_TARGET_PATTERN = re.compile(
    r"(?!celery\.(?!backend_cleanup@)|punctual\.)[A-Za-z0-9_*][A-Za-z0-9_.*?\-]*"
    r"@(?!amq\.|punctual)([A-Za-z0-9_.\-]{1,64}|\*)"
)
"""A name pattern with * and ?, an @, and the queue of another app, or *. None of them may belong to Punctual."""

ANY_QUEUE = "*"
"""Stands for the queues that connected apps announce, and for Celery's default queue."""

BUILT_IN_TARGET_PATTERN = re.compile(
    rf"(celery|punctual)\..*|http\.request|shell\.run|debug\.(echo|sleep|fail)|{project_targets.START}.*", re.DOTALL
)
"""The targets of Celery, Punctual and projects, which a pattern that begins with * leaves out."""

APP_DEFAULT_QUEUE = "app:default"
"""The name that tasks and runs use for another app's queue `default`, because Punctual has one of that name too."""

QUEUE_NAME = r"(?!amq\.|punctual|unacked|_kombu)(?:[A-Za-z0-9_.\-]{1,64}|app:default)"
"""The queues that a task may name."""

QUEUE_PREFIX_PATTERN = re.compile(r"(?!amq\.)[A-Za-z0-9_.:\-]{0,64}")

FAIL_POINT_PATTERN = re.compile(
    r"(?P<point>fired|published|confirmed|claimed|called|recorded):(?P<nth>[1-9]\d*):(kill|pause=(?P<pause>\d+(\.\d+)?))"
)
"""A fail point, such as `claimed:3:kill` or `confirmed:1:pause=15`: see `app.process.failpoints`."""


TASK_SECRET_PATTERN = re.compile(
    r"(?P<name>[A-Z][A-Z0-9_]*(?<!_FILE))@(?P<scheme>https?://|)(?P<host>[a-z0-9.\-]+(:\d{1,5})?)"
)
"""A secret and a receiver, such as `BILLING@api.example.com`, `BILLING@http://intranet:8080` or `DB@shell`."""

SECRET_LENGTH = 32
"""Minimum length of secrets that give full access."""

TASK_SECRET_LENGTH = range(8, 8193)
"""Length of these secrets. Each occurrence of a secret is masked, so a short one would hide ordinary text."""

CHANNEL_PATTERN = re.compile(r"[a-z][a-z0-9_]{0,63}")
"""The name of a channel: the end of its setting in lower case."""

WEBHOOK_KEY_LENGTH = range(24, 65)
"""Length of a signing key in bytes, as standardwebhooks.com requires."""

HOST_PATTERN = re.compile(r"\w[\w.\-]*(:(?P<port>\d{1,5}))?|[0-9a-f]*(:[0-9a-f]*){2,}", re.ASCII)
"""A name or IPv4 address with an optional port, or an IPv6 address."""

ORIGIN_PATTERN = re.compile(r"https?://[A-Za-z0-9.\-]+(:\d{1,5})?")
PROXY_PATTERN = re.compile(r"https?://([^\s/@?#]+@)?([\w.\-]+|\[[0-9a-fA-F:]+\])(:\d{1,5})?/?")
PUBLIC_URL_PATTERN = re.compile(r"https?://([A-Za-z0-9.\-]+|\[[0-9A-Fa-f:]+\])(:\d{1,5})?(/[A-Za-z0-9_.~/\-]*)?")

EMAIL_PATTERN = re.compile(
    r"[A-Za-z0-9.!#$%&'*+/=?^_`{|}~\-]{1,64}@[A-Za-z0-9](?:[A-Za-z0-9\-.]{0,251}[A-Za-z0-9])?", re.ASCII
)
"""An email address, as HTML forms accept it."""

SMTP_PORTS = {"smtp": 25, "smtps": 465, "smtp+starttls": 587}


@dataclass(frozen=True, kw_only=True)
class MailServer:
    """The SMTP server that sends emails."""

    scheme: str
    host: str
    port: int
    user: str | None
    password: str = field(default="", repr=False)


def app_queue(name: str) -> str:
    """Return the name that tasks and runs use for a queue of another app."""
    return APP_DEFAULT_QUEUE if name == "default" else name


def switch_or_hosts(text: str) -> bool | tuple[str, ...]:
    """Parse a switch in any of its spellings, or else a list of hosts. May raise ValueError."""
    with suppress(ValidationError):
        return TypeAdapter(bool).validate_python(text.strip())
    hosts = tuple(host.strip() for host in text.lower().split(",") if host.strip())
    if not all(map(_is_host, hosts)):
        raise ValueError(
            "must be on, off, or hosts such as api.example.com,10.0.0.7:8443,fd00::7, without schemes or *"
        )
    return hosts


def _is_host(text: str) -> bool:
    found = HOST_PATTERN.fullmatch(text)
    return found is not None and text not in {"on", "off"} and int(found["port"] or 0) < 2**16


def mail_server(url: SecretStr) -> MailServer:
    """Parse PUNCTUAL_SMTP_URL. Raise ValueError with a message that does not contain the URL."""
    message = (
        "must be smtp://host, smtps://user:password@host or smtp+starttls://user:password@host, with or without :port"
    )
    try:
        parts = urlsplit(url.get_secret_value())
        port = parts.port or SMTP_PORTS[parts.scheme]
    except (ValueError, KeyError):
        raise ValueError(message) from None
    if not parts.hostname or parts.path.strip("/") or parts.query or parts.fragment:
        raise ValueError(message)
    if parts.username and parts.scheme == "smtp":
        raise ValueError("a password requires smtps:// or smtp+starttls://, because smtp:// does not encrypt it")
    return MailServer(
        scheme=parts.scheme,
        host=parts.hostname,
        port=port,
        user=unquote(parts.username) if parts.username else None,
        password=unquote(parts.password or ""),
    )


def decode_signing_keys(secret: SecretStr) -> tuple[bytes, ...]:
    """Decode `whsec_…` secrets, see standardwebhooks.com. Raise ValueError with a message that contains no secret."""
    keys = []
    for text in secret.get_secret_value().replace(",", " ").split():
        prefix, _, encoded = text.rpartition("_")
        try:
            keys.append(base64.b64decode(encoded + "=" * (-len(encoded) % 4), validate=True))
        except ValueError:
            keys.append(b"")
        if prefix != "whsec" or len(keys[-1]) not in WEBHOOK_KEY_LENGTH:
            raise ValueError("must be `whsec_` followed by 24 to 64 bytes in base64. Separate several keys by spaces")
    return tuple(keys)

"""TLS to the broker. By default kombu checks no host name for `amqps://`, and nothing at all for `rediss://`."""

import logging
import ssl
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any
from urllib.parse import parse_qsl, urlsplit

from kombu.transport import TRANSPORT_ALIASES, pyamqp
from kombu.transport import redis as redis_transport
from kombu.utils.url import parse_url

from app import machine
from app.broker import redis_timeouts
from app.redis import private_authority
from app.telemetry import outages

FILE_OPTIONS = ("ssl_ca_certs", "ssl_certfile", "ssl_keyfile")
AMQP_OPTIONS = (*FILE_OPTIONS, "ssl_cert_reqs", "ssl_check_hostname", "ssl_server_hostname", "ssl_ciphers")
REQUIREMENTS = ("required", "optional", "none", "CERT_REQUIRED", "CERT_OPTIONAL", "CERT_NONE")

REMEDY = (
    "In BROKER_URL, use the host that the certificate names. Add ssl_ca_certs=FILE for a private authority, and"
    " ssl_certfile=FILE&ssl_keyfile=FILE for a client certificate. ssl_check_hostname=false skips the check of the host"
)

OWN_OPTION = "punctual_tls"
"""The transport option that marks Punctual's connections. Those of a target's own Celery app stay as they are."""

_refusal = outages.Outage(logging.getLogger(__name__))


class AmqpTransport(pyamqp.Transport):  # type: ignore[misc]
    """Checks the host of each address, and takes the same `ssl_` options as Redis."""

    def establish_connection(self) -> Any:
        client = self.client
        options, host = client.ssl, client.hostname
        if not (options and client.transport_options.get(OWN_OPTION)):
            return super().establish_connection()
        client.ssl = _for_amqp(options if isinstance(options, dict) else {}, host or "localhost")
        try:
            with _explained():
                return super().establish_connection()
        finally:
            client.ssl, client.hostname = options, host  # kombu replaces localhost, and a failover needs another name


class AmqpsTransport(AmqpTransport, pyamqp.SSLTransport):  # type: ignore[misc]
    """The same, with TLS even if the URL has no options."""


class RedisChannel(redis_transport.Channel):  # type: ignore[misc]
    """Limits the reads of its subscription, with or without TLS."""

    def _connparams(self, asynchronous: bool = False) -> Any:  # noqa: FBT001, FBT002 - kombu's signature
        parameters = super()._connparams(asynchronous)
        if asynchronous and self.connection.client.transport_options.get(OWN_OPTION):
            parameters["connection_class"] = redis_timeouts.limit_reads(parameters["connection_class"])
        return parameters


class RedisTransport(redis_transport.Transport):  # type: ignore[misc]
    """The transport for `redis://` and `redis+socket://`."""

    Channel = RedisChannel


class RedissChannel(RedisChannel):
    """Trusts only its own server on a joined machine."""

    @property
    def connection_class_ssl(self) -> Any:
        if machine.joined_name() and self.connection.client.transport_options.get(OWN_OPTION):
            return private_authority.Connection
        return super().connection_class_ssl


class RedissTransport(redis_transport.Transport):  # type: ignore[misc]
    """Logs the remedy for a refused certificate."""

    Channel = RedissChannel

    def establish_connection(self) -> Any:
        with _explained():
            return super().establish_connection()


# Registered by scheme, because kombu's pools drop a subclass of Connection, and its failover drops a chosen transport.
TRANSPORT_ALIASES.update(
    amqp=f"{__name__}:AmqpTransport",
    amqps=f"{__name__}:AmqpsTransport",
    redis=f"{__name__}:RedisTransport",
    rediss=f"{__name__}:RedissTransport",
)


@contextmanager
def _explained() -> Iterator[None]:
    try:
        yield
    except Exception as exc:
        if "certificate" in str(exc).lower():  # redis-py keeps only the text of the error
            _refusal.begin("TLS to the broker failed: %s. %s", exc, REMEDY)
        raise
    _refusal.end("TLS to the broker works again")


def celery_setting(urls: str) -> dict[str, Any] | bool:
    """Return `broker_use_ssl`, which Flower reads too. End the process with one line if an option is unusable."""
    for url in urls.split(";"):
        for name, value in parse_qsl(urlsplit(url).query):
            if problem := _problem(name, value, is_amqp=url.startswith("amqp")):
                sys.exit(f"punctual: BROKER_URL: {name} {problem}")
    if not urls.startswith("rediss://"):
        return False
    return {"ssl_cert_reqs": ssl.CERT_REQUIRED, **parse_url(urls.partition(";")[0]).get("ssl", {})}


def _problem(name: str, value: str, *, is_amqp: bool) -> str | None:
    if name == "ssl_cert_reqs" and value not in REQUIREMENTS:
        return "must be required, optional or none"
    if name in FILE_OPTIONS and not Path(value).is_file():
        return f"names {value}, which is not a file"
    if is_amqp and name.startswith("ssl_") and name not in AMQP_OPTIONS:
        return f"is unknown. Use {', '.join(AMQP_OPTIONS)}"
    return None


def _for_amqp(from_url: dict[str, Any], host: str) -> dict[str, Any]:
    """Return the options of py-amqp, which checks the host if it gets `server_hostname`."""
    options = {"server_hostname": host} | {name.removeprefix("ssl_"): value for name, value in from_url.items()}
    if not options.pop("check_hostname", True) or options.get("cert_reqs") == ssl.CERT_NONE:
        del options["server_hostname"]
    return options

"""Which URLs and addresses may be called, and the headers that identify and sign a request."""

import base64
import hmac
import ipaddress
import json
import re
import socket
from collections.abc import Collection, Mapping
from functools import lru_cache

import httpx

from app import clock, settings
from app.telemetry import tracing

TOKEN_PATTERN = re.compile(r"[!#$%&'*+.^_`|~0-9A-Za-z-]+")
"""A method or header name, see RFC 9110, section 5.6.2. libcurl sends any text as it is, line breaks included."""

CONTROL_CHARACTERS = re.compile(r"[\x00-\x08\x0a-\x1f\x7f]")

FRAMING_HEADERS = {"content-length", "transfer-encoding"}
"""Headers that define the length of the body. libcurl would send them unchanged, then the whole body. With a wrong
length, the server would read the rest of the body as the next request, and the next request as its body."""

REFUSED_NETWORKS = [
    ipaddress.ip_network(network)
    for network in (
        "192.0.0.0/24",  # special purposes
        "192.88.99.0/24",  # relays of 6to4
        "168.63.129.16/32",  # Azure's metadata service, although the address is public
        # parts of 2000::/3, which contains all public IPv6 addresses:
        "2001::/23",  # special purposes, including Teredo, whose addresses contain IPv4 addresses
        "2001:db8::/32",
        "2002::/16",  # 6to4, whose addresses contain IPv4 addresses
        "3fff::/20",
    )
]
PUBLIC_IPV6 = ipaddress.ip_network("2000::/3")
"""All public IPv6 addresses. NAT64 addresses are outside this range. They may contain private IPv4 addresses."""

MAX_PORT = 65_535

PRIVATE_NAMES = (".localhost", ".local", ".internal", ".home.arpa")
"""Endings of names that exist only in private networks."""


PRIVATE_ADVICE = (
    "To allow private addresses, set PUNCTUAL_HTTP_ALLOW_PRIVATE=on for all processes."
    f" {settings.config_hint('PUNCTUAL_HTTP_ALLOW_PRIVATE=on')}"
)


class UrlRefused(ValueError):
    """The URL must not be called."""


class AddressRefused(UrlRefused):
    """The address is private, and `PUNCTUAL_HTTP_ALLOW_PRIVATE` does not permit private addresses."""


def parse(url: str) -> httpx.URL:
    """Parse a URL. Raise UrlRefused unless it begins with http or https, names a host and has no credentials."""
    try:
        parsed = httpx.URL(url)
    except (httpx.InvalidURL, TypeError, UnicodeError) as exc:
        raise UrlRefused(f"url cannot be read: {exc}") from exc
    if parsed.scheme not in {"http", "https"}:
        raise UrlRefused("url must begin with http:// or https://.")
    port = 80 if parsed.port is None else parsed.port
    if not parsed.host or set("%{") & set(parsed.host) or not 1 <= port <= MAX_PORT:
        raise UrlRefused("url must have a host without % or {, and its port must be from 1 to 65535.")
    if parsed.userinfo:
        raise UrlRefused("url must not contain credentials. Send them in the header Authorization.")
    return parsed


def origin(url: str) -> str:
    """Return the scheme, host and port of a URL, such as `https://api.example.com`. May raise UrlRefused."""
    parsed = parse(url)
    return f"{parsed.scheme}://{parsed.netloc.decode()}"


def check_address(address: str) -> None:
    """Raise AddressRefused unless the address belongs to the public internet."""
    if not _is_public(address):
        raise AddressRefused(f"{address} is not a public address. {PRIVATE_ADVICE}")


@lru_cache(maxsize=1024)  # each request checks its address several times
def _is_public(address: str) -> bool:
    ip = ipaddress.ip_address(address.partition("%")[0])
    is_public = ip.is_global and not ip.is_multicast and (ip.version == 4 or ip in PUBLIC_IPV6)  # noqa: PLR2004
    return is_public and not any(ip in network for network in REFUSED_NETWORKS)


def check_host(host: str) -> None:
    """Raise AddressRefused if a host cannot have a public address. This check does not query DNS.

    Addresses may be written in any form that the system's resolver reads, such as `127.1` or `0x7f000001`.
    """
    try:
        addresses = socket.getaddrinfo(host, None, type=socket.SOCK_STREAM, flags=socket.AI_NUMERICHOST)
    except (OSError, UnicodeError):
        name = host.rstrip(".").lower()
        if "." not in name or name.endswith(PRIVATE_NAMES):
            raise AddressRefused(f"{host} is a name of a private network. {PRIVATE_ADVICE}") from None
        return
    for *_, address in addresses:
        check_address(str(address[0]))


_json_encoder = json.JSONEncoder(ensure_ascii=False, separators=(",", ":"), allow_nan=False)
"""Created once, because `json.dumps` with options creates an encoder for each call."""


def encode(value: object) -> bytes:
    """Encode a value as the JSON that is sent and signed."""
    return _json_encoder.encode(value).encode()


def request_headers(run: str, headers: Mapping[str, str], *, is_json: bool) -> dict[str, str]:
    """Return the headers of a request: defaults, then `headers`, then the run's id."""
    all_headers = {"User-Agent": "Punctual", "Accept-Encoding": "identity"}
    if is_json:
        all_headers["Content-Type"] = "application/json"
    all_headers = with_defaults(headers, all_headers)
    tracing.inject(all_headers)
    all_headers["Idempotency-Key"] = run
    return all_headers


def sent_headers(headers: Mapping[str, str | None], omitted: Collection[str] = ()) -> dict[str, str]:
    """Return the headers that have a value, except those whose lower-case names are in `omitted`."""
    return {name: value for name, value in headers.items() if value is not None and name.lower() not in omitted}


def omitted_headers(headers: Mapping[str, str | None]) -> set[str]:
    """Return the lower-case names of the headers that are null. Raise ValueError if one cannot be omitted."""
    names = tuple(name for name, value in headers.items() if value is None)
    _check_names(names)
    omitted = {name.lower() for name in names}
    if "host" in omitted:
        raise ValueError("headers cannot omit Host, because HTTP requires it.")
    return omitted


def signature_headers(run: str, content: bytes, keys: tuple[bytes, ...]) -> dict[str, str]:
    """Return the headers that sign a request at this moment, if there are keys."""
    return sign(keys, run, int(clock.now().timestamp()), content) if keys else {}


def check_method(method: str) -> None:
    if not TOKEN_PATTERN.fullmatch(method):
        raise ValueError(f"method {method!r:.50} is not an HTTP method.")


def check_headers(headers: Mapping[str, str]) -> None:
    """Raise ValueError if a header cannot be sent."""
    _check_names(tuple(headers))
    if "".join(headers.values()).isprintable():
        return
    for name, value in headers.items():
        if CONTROL_CHARACTERS.search(value):
            raise ValueError(f"headers: the value of {name} contains a line break or another control character.")


@lru_cache(maxsize=1024)
def _check_names(names: tuple[str, ...]) -> None:
    for name in names:
        if not TOKEN_PATTERN.fullmatch(name):
            raise ValueError(f"headers: {name!r:.50} is not a header name.")
        if name.lower() in FRAMING_HEADERS:
            raise ValueError(f"headers must not contain {name}: Punctual sets it to match the body.")


def with_defaults(headers: Mapping[str, str], defaults: Mapping[str, str]) -> dict[str, str]:
    """Add the default headers whose names are missing, regardless of case."""
    merged = {**defaults, **headers}
    for name in _overridden(tuple(defaults), tuple(headers)):
        del merged[name]
    return merged


@lru_cache(maxsize=1024)
def _overridden(defaults: tuple[str, ...], names: tuple[str, ...]) -> list[str]:
    """Return the defaults that `names` contains in another case."""
    return [name for name in defaults if name not in names and name.lower() in map(str.lower, names)]


def sign(keys: tuple[bytes, ...], run: str, timestamp: int, content: bytes) -> dict[str, str]:
    """Return the headers with which a receiver can verify the sender, see standardwebhooks.com."""
    signed = f"{run}.{timestamp}.".encode() + content
    signatures = [base64.b64encode(hmac.digest(key, signed, "sha256")).decode() for key in keys]
    return {
        "webhook-id": run,
        "webhook-timestamp": str(timestamp),
        "webhook-signature": " ".join(f"v1,{signature}" for signature in signatures),
    }

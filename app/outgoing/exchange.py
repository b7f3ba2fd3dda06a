"""An HTTP request that is ready to send, its response, and its errors."""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from functools import lru_cache
from typing import NamedTuple

import httpx

from app import messages
from app.outgoing import route, safe_http

DEFAULT_HEADERS = (b"Expect", b"Accept", b"User-Agent", b"Content-Type")
"""Headers that libcurl adds unless a request has them."""

METHODS_WITH_BODY = {"POST", "PUT", "PATCH"}
"""Methods that send a Content-Length even for an empty body. Some servers answer 411 without it."""


class RequestFailed(RuntimeError):
    """No complete response arrived. `code` is libcurl's number for the error, or 0 if it is unknown."""

    def __init__(self, message: str, code: int = 0) -> None:
        super().__init__(message)
        self.code = code


class Unanswered(RequestFailed):
    """The receiver closed a reused connection or a stream before it answered. It may have seen the request."""


@dataclass(kw_only=True, slots=True)
class Response:
    """Status, headers by their lower-case names, and the start of the decompressed body."""

    status: int
    headers: Mapping[str, str]
    body: bytes
    is_cut: bool = False
    """Whether the end of the body is missing."""

    @property
    def is_success(self) -> bool:
        return 200 <= self.status < 300  # noqa: PLR2004


class Request(NamedTuple):
    """A checked request. Its address is checked later, when it is sent."""

    method: str
    receiver: route.Destination
    proxy: route.Destination | None
    header_lines: list[bytes]
    content: bytes | None
    ends_connection: bool
    authority: str

    @classmethod
    def build(cls, method: str, url: str | httpx.URL, headers: Mapping[str, str], content: bytes) -> "Request":
        """Raise ValueError for a malformed method or header, or `safe_http.UrlRefused`."""
        receiver = route.destination(url)
        removals, ends_connection = _check_shape(method, tuple(headers))
        safe_http.check_headers(headers)
        return cls(
            method,
            receiver,
            route.proxy_for(receiver.host),
            _header_lines(headers) + removals,
            content if content or method in METHODS_WITH_BODY else None,
            ends_connection,
            messages.authority(str(url)),
        )

    def with_headers(self, headers: Mapping[str, str]) -> "Request":
        """Return the request with further headers, whose names it must not have."""
        safe_http.check_headers(headers)
        return self._replace(header_lines=self.header_lines + _header_lines(headers))


def _header_lines(headers: Mapping[str, str]) -> list[bytes]:
    # libcurl drops a header whose value is empty, unless a semicolon takes the place of the colon,
    # and HTTP/2 forbids spaces at the end of a value
    lines: Iterable[str] = map(": ".join, headers.items())
    if not all(map(str.strip, headers.values())):
        lines = (f"{name}: {value}" if value.strip() else f"{name};" for name, value in headers.items())
    return list(map(bytes.rstrip, map(str.encode, lines)))


@lru_cache(maxsize=1024)  # most requests have the same headers with other values
def _check_shape(method: str, names: tuple[str, ...]) -> tuple[list[bytes], bool]:
    """Return lines such as `Accept:`, which remove libcurl's default headers, and whether to end the connection."""
    safe_http.check_method(method)
    present = {name.lower() for name in names}
    # `Connection: close` forbids further requests on the connection (RFC 9112, section 9.6), and `Connection:
    # Upgrade` may change its protocol, but libcurl would reuse it
    return [name + b":" for name in DEFAULT_HEADERS if name.decode().lower() not in present], "connection" in present

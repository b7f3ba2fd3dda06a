"""How the client builds requests, repeats them and reads responses. `Client` and `AsyncClient` only send and wait."""

import ipaddress
import json
import os
import re
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass, field
from datetime import date, timedelta
from http import HTTPStatus
from typing import Any
from urllib.parse import quote
from uuid import UUID, uuid4

import httpx

from punctual.errors import BlankValue, Misconfigured, PunctualError, Rejected, Unreachable
from punctual.text import blanks, text_files
from punctual.types import Json

BASE = "/api/v1"
PAGE = 200
"""The maximum page size of the API."""

MAX_TRIES = 4
MAX_PAUSE = 60.0
"""Maximum seconds to wait if the server asks for it. A request that should wait longer fails at once."""

TIMEOUT = 45.0
"""Timeout of a request in seconds: longer than the 30 s that the server allows for bulk operations."""

ANY_VERSION = "*"
"""An ETag that matches any version, for requests that require one."""


@dataclass(frozen=True, kw_only=True)
class Request:
    """One request to the API."""

    method: str
    path: str
    query: Mapping[str, Any] = field(default_factory=dict)
    body: Any = None
    headers: Mapping[str, str | None] = field(default_factory=dict)
    timeout: float = TIMEOUT
    wait: float = 0.0
    """Seconds for which the server is asked to delay its response. They do not count toward a client's timeout."""
    is_repeatable: bool = True
    """Whether it may be repeated even if the server has processed it."""

    def __post_init__(self) -> None:
        if self.method != "GET":  # `options` would drop an empty parameter, such as `dry_run`
            require_given(self.query)

    @property
    def options(self) -> Json:
        """The arguments of httpx."""
        content = None
        if self.body is not None:
            options: Json = {"ensure_ascii": False, "allow_nan": False, "separators": (",", ":")}
            content = json.dumps(self.body, default=_encode, **options).encode()
        headers = {**self.headers, "Content-Type": content and "application/json"}
        # httpx would replace a query in the path, such as `?dry_run=1`, even with empty `params`
        path, _, query_in_path = self.path.partition("?")
        params = httpx.QueryParams(query_in_path).multi_items()
        params += httpx.QueryParams(without_missing(self.query)).multi_items()
        return {
            "method": self.method,
            "url": BASE + path,
            "params": params,
            "headers": without_missing(headers),
            "content": content,
            "timeout": self.timeout,
        }


def _encode(value: object) -> str | float:
    """Encode a value that JSON does not have as the API expects it."""
    match value:
        case date():  # also a datetime
            return value.isoformat()
        case timedelta():
            return value.total_seconds()
        case UUID():
            return str(value)
    raise TypeError(f"{value!r} cannot be sent as JSON")


def post(path: str, body: Any, query: Mapping[str, Any] | None, *, is_repeatable: bool) -> Request:
    """Build a POST. With an idempotency key, a repetition returns the first response."""
    headers = {"Idempotency-Key": str(uuid4()) if is_repeatable else None, "If-Match": ANY_VERSION}
    return Request(method="POST", path=path, body=body, query=query or {}, headers=headers, is_repeatable=is_repeatable)


def put(path: str, body: Any, query: Mapping[str, Any] | None = None) -> Request:
    """Build a PUT with an idempotency key."""
    headers = {"Idempotency-Key": str(uuid4()), "If-Match": ANY_VERSION}
    return Request(method="PUT", path=path, body=body, query=query or {}, headers=headers)


def patch(path: str, body: Any, version: int | None, query: Mapping[str, Any] | None) -> Request:
    """Build a PATCH for a version, or for any."""
    headers = {"If-Match": ANY_VERSION if version is None else f'"{version}"'}
    return Request(method="PATCH", path=path, body=body, query=query or {}, headers=headers, is_repeatable=False)


def page(server: str, content: Any) -> tuple[list[Any], str | None]:
    """Return the items of a page, and the cursor of the next one."""
    if not isinstance(content, dict) or not isinstance(content.get("items"), list):
        raise invalid_response(server)
    return content["items"], content.get("next")


def retry_delay(request: Request, response: httpx.Response, attempt: int) -> float | None:
    """Return the seconds to wait before the next attempt, or None if this response is final."""
    busy = {HTTPStatus.TOO_MANY_REQUESTS} | ({HTTPStatus.SERVICE_UNAVAILABLE} if request.is_repeatable else set())
    retry_after = response.headers.get("Retry-After", "")
    seconds = float(retry_after) if retry_after.isdecimal() else float(2 ** (attempt - 1))
    if response.status_code not in busy or attempt == MAX_TRIES or seconds > MAX_PAUSE:
        return None
    return seconds


def parse_response(server: str, response: httpx.Response) -> Any:
    """Return the JSON of a successful response. Raise Rejected for others."""
    try:
        if response.is_success:
            return response.json() if response.content else None
        content = response.json()
        message = str(content["message"])
        if response.status_code == HTTPStatus.UNAUTHORIZED:
            message = f"{message} Set PUNCTUAL_KEY to it."
        rejected = Rejected(response.status_code, message, content.get("errors") or {})
    except (ValueError, KeyError, TypeError, AttributeError):
        raise invalid_response(server, f"status {response.status_code}, and ") from None
    raise rejected


def invalid_response(server: str, detail: str = "") -> PunctualError:
    """Return the error for a response of something else than Punctual."""
    return PunctualError(f"{server}: {detail}the response is not from Punctual's API")


def timed_out(server: str, seconds: float, request: Request) -> Unreachable:
    """Return the error for a request that has reached the timeout of its client."""
    message = f"{server} did not respond within the client's timeout of {seconds:g} s."
    if request.method != "GET":
        message += " The task or change may have been saved all the same."
    return Unreachable(message)


@contextmanager
def translate_errors(server: str) -> Iterator[None]:
    """Translate the errors of httpx."""
    try:
        yield
    except UnicodeEncodeError:
        raise PunctualError("the text contains half of a surrogate pair") from None
    except httpx.HTTPError as exc:
        raise Unreachable(f"{server} is unreachable: {reason(exc)}") from None


def reason(exc: Exception) -> str:
    """Return the text of an exception without its error number."""
    text = (exc.strerror if isinstance(exc, OSError) else None) or str(exc) or type(exc).__name__
    return re.sub(r"^\[Errno -?\d+\] ", "", text)


def connection(url: str | None, key: str | None) -> tuple[str, Json]:
    """Return the name of the server for messages, and the options of an httpx client for it."""
    address = _address(url or os.environ.get("PUNCTUAL_URL") or "http://127.0.0.1:8000")
    key = key or _key(os.environ)
    return f"{address.scheme}://{address.netloc.decode()}", {
        "base_url": address,
        "headers": {b"Authorization": f"Bearer {key}".encode()} if key else None,
        "trust_env": not _is_local(address.host),  # a proxy cannot reach a server on this machine
        "verify": address.scheme == "https",  # loading certificates takes a quarter of a short command's time
    }


def _address(url: str) -> httpx.URL:
    """Parse the server's address. It may include the path of the API, as `script/server` writes it."""
    try:
        address = httpx.URL(url.strip().rstrip("/").removesuffix(BASE))
    except httpx.InvalidURL:
        address = httpx.URL("")
    if address.scheme not in {"http", "https"} or not address.host or address.userinfo:
        raise Misconfigured(
            "PUNCTUAL_URL: the address must start with http:// or https://, followed by a host and an optional port"
        )
    return address


def _key(environ: Mapping[str, str]) -> str | None:
    """Read the API key from the environment or from the file that it names. Errors never contain the key."""
    key_text, path = environ.get("PUNCTUAL_KEY"), environ.get("PUNCTUAL_KEY_FILE")
    if key_text and path:
        raise Misconfigured("PUNCTUAL_KEY and PUNCTUAL_KEY_FILE are both set. Set only one of them.")
    if path:
        try:
            key_text = text_files.read(path)
        except text_files.Unreadable as exc:
            raise Misconfigured(f"PUNCTUAL_KEY_FILE: cannot be read: {exc}") from None
    key = (key_text or "").strip()
    if not key.isprintable():
        raise Misconfigured("PUNCTUAL_KEY: a key must be one line of ASCII characters")
    return key or None


def _is_local(host: str) -> bool:
    try:
        return host == "localhost" or ipaddress.ip_address(host).is_loopback
    except ValueError:
        return False


def without_missing(values: Mapping[str, Any]) -> Json:
    """Leave out missing values."""
    return {name: value for name, value in values.items() if value not in (None, "")}


def require_values(values: Mapping[str, Any]) -> None:
    """Raise BlankValue for None, a blank text, an empty collection or a label without a key."""
    for name, value in values.items():
        items = value if isinstance(value, list | tuple | set | dict) else [value]
        is_blank = blanks.has_blank_key if name == "label" else blanks.is_blank
        if not items or any(item is None or is_blank(str(item)) for item in items):
            raise BlankValue(name)


def require_given(values: Mapping[str, Any]) -> None:
    """Check optional values as `require_values` does. None means that a value is not given."""
    require_values({name: value for name, value in values.items() if value is not None})


def segment(text: object) -> str:
    """Quote one segment of a path. Raises Rejected if it would change the path, because no task has such a name."""
    if text in {".", ".."}:
        raise Rejected(HTTPStatus.NOT_FOUND, f"There is no {text!r}.", {})
    return quote(str(text), safe="")


def run_id(text: object) -> str:
    """Return the ID of a run. Raises Rejected if the text is not an ID."""
    if not is_id(text):
        raise Rejected(HTTPStatus.NOT_FOUND, f"There is no run {text!r}.", {})
    return str(text)


def is_id(text: object) -> bool:
    """Return whether a text is an ID. A name may look like one, too."""
    try:
        return str(UUID(str(text))) == str(text).lower()
    except ValueError:
        return False

"""The base of `Client`: a connection that sends any request to the API."""

import functools
import logging
import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from typing import Any, Concatenate, ParamSpec, Self, TypeVar

import httpx

from punctual import _deadlines, _http
from punctual._http import PAGE, Request
from punctual.errors import BlankValue

Fields = Mapping[str, Any]
Given = ParamSpec("Given")
Result = TypeVar("Result")
Owner = TypeVar("Owner", bound="Connection")

log = logging.getLogger("punctual")

_REMARK = {"punctual_is_remark": True}
"""Keeps a log line out of the plain output of a run whose function uses the client."""


def one_call(method: Callable[Concatenate[Owner, Given], Result]) -> Callable[Concatenate[Owner, Given], Result]:
    """Mark a method with several requests, so that they share the client's timeout."""

    @functools.wraps(method)
    def call(self: Owner, /, *args: Given.args, **options: Given.kwargs) -> Result:
        with _deadlines.limit(self._timeout):
            return method(self, *args, **options)

    return call


class Connection:
    """Sends requests, repeats them while the server is busy, and reads lists and streams."""

    _has_empty_url = False
    _timeout: float | None = None

    def __init__(self, url: str | None = None, key: str | None = None, *, timeout: float | None = None) -> None:
        _deadlines.check(timeout)
        self._timeout = timeout
        self._has_empty_url = url == ""
        self.server, options = _http.connection(url, key)
        self._http = httpx.Client(**options)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        """Close all connections."""
        self._http.close()

    def get(self, path: str, query: Fields | None = None) -> Any:
        """Return the response of any other GET request, with a path such as `/cluster`."""
        return self.send(Request(method="GET", path=path, query=query or {}))

    def post(self, path: str, body: Any = None, *, query: Fields | None = None, is_repeatable: bool = True) -> Any:
        """Send a POST request. If it is repeatable, it has an idempotency key, and the server stores its response."""
        return self.send(_http.post(path, body, query, is_repeatable=is_repeatable))

    def put(self, path: str, body: Any, *, query: Fields | None = None) -> Any:
        """Send a PUT request with an idempotency key."""
        return self.send(_http.put(path, body, query))

    def patch(self, path: str, body: Any, *, version: int | None = None, query: Fields | None = None) -> Any:
        """Send a PATCH request. It is not repeated if the server may have processed it."""
        return self.send(_http.patch(path, body, version, query))

    def delete(self, path: str) -> None:
        """Send a DELETE request."""
        self.send(Request(method="DELETE", path=path, headers={"If-Match": _http.ANY_VERSION}))

    def items(self, path: str, query: Fields, *, limit: int | None = None, is_sized: bool = True) -> Iterator[Any]:
        """Yield the items of a list, page by page, up to `limit`. `is_sized`: the list accepts a page size."""
        after = None
        while limit is None or limit > 0:
            size = min(limit or PAGE, PAGE) if is_sized else None
            items, after = _http.page(self.server, self.get(path, {**query, "limit": size, "after": after}))
            yield from items[:limit]
            if not after:
                return
            limit = None if limit is None else limit - len(items)

    def lines(self, path: str, query: Fields) -> Iterator[str]:
        """Yield the lines of a streamed response as they arrive."""
        request = Request(method="GET", path=path, query=query)
        with _http.translate_errors(self.server), self._stream(request) as response:
            if response.is_error:
                response.read()
                _http.parse_response(self.server, response)
            rest = b""
            for chunk in response.iter_bytes():  # `iter_lines` also splits at characters such as U+2028
                *lines, rest = (rest + chunk).split(b"\n")
                for line in lines:
                    yield line.decode(errors="replace")
            if rest:
                yield rest.decode(errors="replace")

    def send(self, request: Request) -> Any:
        """Send a request until its outcome is final, and return the JSON of the response."""
        if self._has_empty_url and request.method != "GET":  # the default server may not be the intended one
            raise BlankValue("url")
        attempt = 0
        with _deadlines.limit(self._timeout and self._timeout + request.wait):
            while True:
                attempt += 1
                response = self._fetch(request)
                delay = _http.retry_delay(request, response, attempt)
                if delay is None or not _deadlines.allows_pause(delay):
                    return _http.parse_response(self.server, response)
                log.warning("%s asked to wait, retrying in %g s", self.server, delay, extra=_REMARK)
                time.sleep(delay)

    @one_call
    def _fetch(self, request: Request) -> httpx.Response:
        try:
            with _http.translate_errors(self.server):
                return _deadlines.fetch(self._http, request)
        except TimeoutError:
            if self._timeout is None:  # raised by a signal handler of the program
                raise
            raise _http.timed_out(self.server, self._timeout, request) from None

    @contextmanager
    def _stream(self, request: Request) -> Iterator[httpx.Response]:
        """Open a response. The client's timeout does not apply while it follows a run, which may take hours."""
        if self._timeout is None or request.query.get("follow"):
            with self._http.stream(**request.options) as response:
                yield response
        else:
            yield self._fetch(request)

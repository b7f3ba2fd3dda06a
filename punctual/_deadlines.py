"""The `timeout` of a client: one deadline for all requests, retries and pauses of a call."""

import threading
import time
from collections.abc import Iterator
from concurrent.futures import Future, wait
from contextlib import contextmanager
from contextvars import ContextVar, copy_context

import httpx

from punctual._http import Request
from punctual.errors import Misconfigured

MAX_TIMEOUT = 86_400

_deadline: ContextVar[float | None] = ContextVar("deadline", default=None)
"""The monotonic time at which the current call of a client must end."""


def check(timeout: object) -> None:
    if timeout is None:
        return
    if isinstance(timeout, bool) or not isinstance(timeout, int | float) or not 0 < timeout <= MAX_TIMEOUT:
        raise Misconfigured(f"timeout: must be a number of seconds above 0 and at most {MAX_TIMEOUT}, or None")


@contextmanager
def limit(seconds: float | None) -> Iterator[None]:
    """Give the requests in this block a common deadline. They keep the deadline of a surrounding block."""
    deadline = _deadline.get()
    if deadline is None and seconds is not None:
        deadline = time.monotonic() + seconds
    token = _deadline.set(deadline)
    try:
        yield
    finally:
        _deadline.reset(token)


def remaining() -> float | None:
    """Return the seconds until the deadline, or None if there is no deadline."""
    deadline = _deadline.get()
    return None if deadline is None else deadline - time.monotonic()


def allows_pause(seconds: float) -> bool:
    left = remaining()
    return left is None or seconds < left


def fetch(client: httpx.Client, request: Request) -> httpx.Response:
    """Send a request and read its response. Raise TimeoutError at the deadline.

    The timeouts of httpx start again with each received byte, and do not cover DNS. So a thread sends the request.
    """
    seconds = remaining()
    if seconds is None:
        return client.request(**request.options)
    if seconds <= 0:
        raise TimeoutError
    outgoing = client.build_request(**request.options | {"timeout": seconds})
    future: Future[httpx.Response] = Future()
    # a daemon, because a thread that was left behind must not delay the program's exit
    threading.Thread(target=copy_context().run, args=(_read, client, outgoing, future), daemon=True).start()
    if not wait([future], seconds).done or isinstance(future.exception(), httpx.TimeoutException):
        raise TimeoutError
    return future.result()


def _read(client: httpx.Client, request: httpx.Request, future: Future[httpx.Response]) -> None:
    try:
        response = client.send(request, stream=True)
        assert isinstance(response.stream, httpx.SyncByteStream)
        response.stream = _BodyUntilDeadline(response.stream)
        try:
            response.read()
        finally:
            response.close()
    except Exception as exc:  # noqa: BLE001 - the calling thread raises it
        future.set_exception(exc)
    else:
        future.set_result(response)


class _BodyUntilDeadline(httpx.SyncByteStream):
    """Ends the thread that reads a trickling response, once its caller no longer waits."""

    def __init__(self, body: httpx.SyncByteStream) -> None:
        self.body = body

    def __iter__(self) -> Iterator[bytes]:
        for chunk in self.body:
            if not allows_pause(0):
                raise TimeoutError
            yield chunk

    def close(self) -> None:
        self.body.close()

"""Makes libcurl open a connection without a request, and keep it for a later one.

It has no option for that: it never reuses a connection of CONNECT_ONLY, and closes one whose transfer is aborted. So
this module relies on two habits that libcurl does not document. `early_connections.probe` checks both.

- It keeps a connection if it cannot write the headers of the request. An impossible time in `If-Modified-Since` causes
  that (`Curl_add_timecondition` in `http.c`).
- It closes an unused connection that `poll` reports as readable (`Curl_conn_seems_dead`), and the session tickets of
  TLS 1.3 arrive after the handshake. SO_RCVLOWAT hides them until the first request, but not the end of the connection.
"""

import contextlib
import re
import select
import socket
import time
from collections.abc import Callable, Iterator
from typing import Any

import pycurl

IMPOSSIBLE_TIME = 2**62

CONNECTED = pycurl.E_BAD_FUNCTION_ARGUMENT
"""The error of a transfer that has failed because of this time."""

MAX_TICKETS = 16 * 1024
"""Bytes that a server may send between the handshake and the first request."""

PEEK = socket.MSG_PEEK | socket.MSG_DONTWAIT

CLOSING_ALERT = re.compile(rb"(\x17\x03\x03\x00\x13.{19}|\x15\x03\x03\x00.{19,81})\Z", re.DOTALL)
"""A final alert record of TLS 1.3 or 1.2. TLS 1.3 encrypts the type, but no session ticket is so short."""

Ends = tuple[Any, ...]
"""The addresses and ports of a connection, as libcurl passes them before each request."""


class Spare:
    """A connection in libcurl's pool that has had no request. It must end with `use` or `close`."""

    def __init__(self, ends: Ends, copy: socket.socket) -> None:
        """`copy` is a duplicate of libcurl's descriptor, because libcurl may close that at any time."""
        copy.setsockopt(socket.SOL_SOCKET, socket.SO_RCVLOWAT, MAX_TICKETS)
        self.ends, self.copy, self.opened_at = ends, copy, time.monotonic()
        unused[ends] = self

    @property
    def is_unused(self) -> bool:
        return unused.get(self.ends) is self

    @property
    def was_closed(self) -> bool:
        """Whether the server has ended the unused connection. Servers on asyncio at first only send an alert."""
        poller = select.poll()
        poller.register(self.copy, select.POLLIN)
        try:
            return bool(poller.poll(0) or CLOSING_ALERT.search(self.copy.recv(MAX_TICKETS, PEEK)))
        except OSError as exc:
            return not isinstance(exc, BlockingIOError)

    def use(self) -> None:
        """Let libcurl see the answer to the request that it is about to send."""
        with unused.pop(self.ends).copy, contextlib.suppress(OSError):  # the server has reset the connection
            self.copy.setsockopt(socket.SOL_SOCKET, socket.SO_RCVLOWAT, 1)

    def close(self) -> None:
        """End the connection unless it was used. libcurl notices that before it would reuse it."""
        if self.is_unused:
            with unused.pop(self.ends).copy, contextlib.suppress(OSError):  # as above
                self.copy.shutdown(socket.SHUT_RDWR)


unused: dict[Ends, Spare] = {}
"""Not by host, because URLs that spell it differently share its connections."""


@contextlib.contextmanager
def only_connecting(curl: pycurl.Curl, before_request: Callable[..., int], opened: list[Spare]) -> Iterator[None]:
    """Let the next transfer of a handle fail between its handshake and its request. Add its connection to `opened`."""
    copies: list[socket.socket] = []  # libcurl may try several addresses

    def copy(descriptor: int, _purpose: int) -> int:
        with contextlib.suppress(OSError):  # no descriptor is left, so `keep` aborts
            copies.append(socket.socket(fileno=socket.dup(descriptor)))
        return int(pycurl.SOCKOPT_OK)

    def keep(*ends: Any) -> int:
        if before_request(*ends) == pycurl.PREREQFUNC_OK:
            for each in copies:
                with contextlib.suppress(OSError):  # it has not connected
                    if (each.getpeername()[0], each.getsockname()[1]) == (ends[0], ends[3]):
                        opened.append(Spare(ends, each))
                        copies.remove(each)
                        return int(pycurl.PREREQFUNC_OK)
        return int(pycurl.PREREQFUNC_ABORT)

    options: dict[int, tuple[Any, Any]] = {
        pycurl.FRESH_CONNECT: (1, 0),
        pycurl.TIMECONDITION: (pycurl.TIMECONDITION_IFMODSINCE, pycurl.TIMECONDITION_NONE),
        pycurl.TIMEVALUE: (IMPOSSIBLE_TIME, 0),
        pycurl.SOCKOPTFUNCTION: (copy, None),
        pycurl.PREREQFUNCTION: (keep, before_request),
    }
    for option, (value, _) in options.items():
        curl.setopt(option, value)
    try:
        yield
    finally:
        for each in copies:
            each.close()
        for option, (_, usual) in options.items():
            curl.setopt(option, usual)

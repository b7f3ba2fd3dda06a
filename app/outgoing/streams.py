"""Finds out from libcurl's log whether a GOAWAY of HTTP/2 excludes a request. No other interface shows this.

libcurl treats a GOAWAY and a reset with REFUSED_STREAM alike. But HAProxy also sends that reset for a request that its
app has received.
"""

import re
from weakref import WeakValueDictionary

GOAWAY = re.compile(rb"received GOAWAY, error=\d+, last_stream=(\d+)")
"""libcurl logs this for only one of the requests on a connection."""

REFUSAL = re.compile(rb"HTTP/2 stream (\d+) refused by server|Downgrades to HTTP/1\.1")

MAX_STREAM = 2**31 - 1


class Connection:
    """The state that the requests on one connection share."""

    last_stream = MAX_STREAM
    """The receiver processes no request with a higher number."""


_connections: WeakValueDictionary[tuple[object, ...], Connection] = WeakValueDictionary()
"""The connections of running requests, by the addresses and ports of both ends."""


class Stream:
    """One sending of a request."""

    def __init__(self, ends: tuple[object, ...]) -> None:
        self._connection = _connections.setdefault(ends, Connection())
        self.is_refused = False
        self.is_excluded = False

    def read_log(self, text: bytes) -> None:
        if self.is_refused:  # further lines concern other connections
            return
        if goaway := GOAWAY.match(text):
            self._connection.last_stream = int(goaway[1])
        elif refusal := REFUSAL.match(text):
            self.is_refused = True
            self.is_excluded = int(refusal[1] or 0) > self._connection.last_stream

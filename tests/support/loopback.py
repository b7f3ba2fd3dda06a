"""Keeps the tests on this machine: Python's sockets and libcurl refuse every address beyond loopback.

Each refusal is written to a report, because the code under test may catch the error. Names do not resolve, because a
lookup would leave the machine too. Exempt are the servers that DATABASE_URL, REDIS_URL and BROKER_URL name.

Child processes that use this Python installation and inherit the environment follow the same rules.
"""

import errno
import ipaddress
import os
import socket
import sys
import sysconfig
from contextlib import suppress
from functools import partial
from pathlib import Path
from urllib.parse import urlsplit

import pycurl

REPORT = "TEST_LOOPBACK_REFUSALS"
"""The environment variable with the path of the report."""

FOLDER = "TEST_LOOPBACK_FOLDER"
"""The environment variable with the folder that contains this package."""

SERVERS = "TEST_LOOPBACK_SERVERS"
"""The environment variable with the names and addresses of the exempt servers."""

_report = os.environ.get(REPORT, "")
_servers = set(os.environ.get(SERVERS, "").split())
_system_lookup = socket.getaddrinfo


def is_allowed(host):
    """Return whether tests may use this address or name."""
    if host.lower() == "localhost" or host in _servers:
        return True
    try:
        address = ipaddress.ip_address(host)
    except ValueError:
        return False
    return (getattr(address, "ipv4_mapped", None) or address).is_loopback


def _refuses(action, family, address):
    """Return whether an address is refused, and report it if so."""
    if family not in {socket.AF_INET, socket.AF_INET6} or is_allowed(os.fsdecode(address[0])):
        return False
    with suppress(OSError), Path(_report).open("a", encoding="utf-8") as report:  # a child may outlive the report
        report.write(f"{action} {address[0]!r}, port {address[1]}\n")
    return True


def take_refusals():
    """Return the refusals since the last call."""
    try:
        taken = Path(_report).rename(f"{_report}.taken")
    except FileNotFoundError:
        return []
    return taken.read_text(encoding="utf-8").splitlines()


def _guard_method(name):
    method = getattr(socket.socket, name)

    def guarded(self, *args):
        if _refuses(name, self.family, args[-1]):
            raise PermissionError(errno.EPERM, f"tests must stay on loopback: {name} {args[-1]}")
        return method(self, *args)

    setattr(socket.socket, name, guarded)


def _look_up(host, port, family=0, type=0, proto=0, flags=0):  # noqa: A002 - the signature of `getaddrinfo`
    if host and not is_allowed(os.fsdecode(host)):
        flags |= socket.AI_NUMERICHOST
    return _system_lookup(host, port, family, type, proto, flags)


def _open_socket(callback, purpose, peer):
    return pycurl.SOCKET_BAD if _refuses("libcurl", peer.family, peer.addr) else callback(purpose, peer)


class Curl(pycurl.Curl):
    """Checks each address before the caller's own socket callback, because libcurl does not use Python's sockets."""

    def __init__(self):
        sockets = self._sockets = []

        def open_socket(_purpose, peer):
            sockets.append(socket.socket(peer.family, peer.socktype, peer.protocol))
            return sockets[-1]

        self.setopt(pycurl.OPENSOCKETFUNCTION, open_socket)

    def setopt(self, option, value):
        super().setopt(option, partial(_open_socket, value) if option == pycurl.OPENSOCKETFUNCTION else value)

    def close(self):
        super().close()
        for original in self._sockets:  # pycurl closes only its duplicates
            original.close()


def guard():
    """Apply the rules to this process."""
    if pycurl.Curl is not Curl:
        pycurl.Curl = Curl
        socket.getaddrinfo = _look_up
        for name in ("bind", "connect", "connect_ex", "sendto"):
            _guard_method(name)


def guard_with_children(report, server_urls):
    """Apply the rules to this process and to those that it starts."""
    global _report  # noqa: PLW0603
    _report = str(report)
    for host in {urlsplit(url).hostname for url in server_urls if url} - {None}:
        with suppress(OSError):
            _servers.update({host}, (address[0] for *_, address in _system_lookup(host, None)))
    os.environ.update({REPORT: _report, SERVERS: " ".join(_servers), FOLDER: str(Path(__file__).parents[1])})
    guard()
    # Python executes this line at its start, also if a test replaces PYTHONPATH. It has no effect outside the tests.
    # It contains no path, because the tests of the previous release write this file too, from a temporary folder.
    calls = "__import__('support.loopback').loopback.guard(), __import__('support.quick_start').quick_start.apply()"
    load = f"sys.path.append(os.environ[{FOLDER!r}]), {calls}, sys.path.pop()"
    line = f"import os, sys; {REPORT!r} in os.environ and ({load})\n"
    if sys.prefix != sys.base_prefix:  # the system's Python is not ours to change
        draft = Path(sysconfig.get_path("purelib"), f"punctual_test_guard.{os.getpid()}")
        draft.write_text(line, encoding="utf-8")
        draft.replace(draft.with_suffix(".pth"))  # other test processes may be reading it


def with_package_index():
    """Return the environment for a command that installs packages."""
    return {name: value for name, value in os.environ.items() if name != REPORT}

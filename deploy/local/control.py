"""The socket in a data folder through which commands ask its server to reload, with both of its sides.

A connection is the request. The server answers with lines of JSON, and the last one has the key `succeeded`.
A signal would give no answer, and would end a backup or a server of an earlier release that holds the folder's lock.
"""

import json
import select
import socket
import sys
from collections.abc import Iterator
from contextlib import chdir, contextmanager, suppress
from enum import Enum, auto
from pathlib import Path

from deploy.local import data_folder, supervisor

RESTART_SETTINGS = (
    *("HOST", "PORT", "FLOWER_PORT", "DATABASE_URL", "REDIS_URL", "BROKER_URL"),
    *(
        "PUNCTUAL_QUEUE_PREFIX",
        "PUNCTUAL_BROKER_KEY_PREFIX",
        "PUNCTUAL_BUCKETS",
        "PUNCTUAL_SHARD_URLS",
        "PUNCTUAL_SHARD",
    ),
)
"""The settings in which old and new processes must agree, so that only a restart can change them."""


class Outcome(Enum):
    RELOADED = auto()
    NOT_RUNNING = auto()
    FAILED = auto()


def reload(data: Path) -> Outcome:
    """Reload the server of a data folder, and print its answer. Print nothing if no server runs."""
    try:
        if not data_folder.is_in_use(data):
            return Outcome.NOT_RUNNING
        with socket.socket(socket.AF_UNIX) as connection:
            with chdir(data):  # the path of a socket may have only about 100 bytes
                connection.connect(data_folder.CONTROL)
            return _print_answer(connection)
    except (FileNotFoundError, ConnectionRefusedError):
        problem = (
            f"no server accepts a reload on {data}. It is starting or stopping, belongs to an earlier release, or a"
            " backup or restore uses the folder. Try again, or restart the server"
        )
    except OSError as exc:
        problem = f"cannot reach the server of {data}: {exc.strerror}. Run this command as its owner, or with sudo"
    print(f"punctual: {problem}", file=sys.stderr)
    return Outcome.FAILED


def _print_answer(connection: socket.socket) -> Outcome:
    with suppress(ConnectionResetError), connection.makefile("rb") as lines:
        for line in lines:
            answer = json.loads(line)
            if answer.get("succeeded") is False:
                print(f"punctual: {answer['text']}", file=sys.stderr)
                return Outcome.FAILED
            with suppress(OSError):  # the reader of the output may be gone, but the outcome still counts
                encoding = sys.stdout.encoding or "utf-8"
                print(answer["text"].encode(encoding, "backslashreplace").decode(encoding), flush=True)
            if answer.get("succeeded"):
                return Outcome.RELOADED
    print("punctual: the server has stopped before the reload was complete", file=sys.stderr)
    return Outcome.FAILED


class Requests:
    """The server's side. Commands that connect during a reload wait, and then share the next one."""

    def __init__(self) -> None:
        self.listeners: list[socket.socket] = []
        self.clients: list[socket.socket] = []

    def wait(self, timeout: float) -> bool:
        """Accept all waiting commands. Return whether there is any."""
        for listener in select.select(self.listeners, [], [], timeout)[0]:
            with suppress(BlockingIOError, ConnectionAbortedError):
                while True:
                    self.clients.append(listener.accept()[0])
        return bool(self.clients)

    def report(self, text: str) -> None:
        """Print a line of progress, here and in the commands."""
        self._send({"text": text})

    def finish(self, text: str, *, succeeded: bool) -> None:
        self._send({"text": text, "succeeded": succeeded})
        self._disconnect()

    def _send(self, answer: dict[str, str | bool]) -> None:
        supervisor.print_event("reload:", str(answer["text"]).strip())
        for client in self.clients:
            with suppress(OSError):  # the reload goes on without a command that was interrupted or does not read
                client.send(json.dumps(answer).encode() + b"\n", socket.MSG_DONTWAIT)

    def _disconnect(self) -> None:
        while self.clients:
            self.clients.pop().close()

    @contextmanager
    def listen(self, data: Path) -> Iterator[None]:
        """Accept requests. The caller must hold the lock on the folder."""
        path = data / data_folder.CONTROL
        with socket.socket(socket.AF_UNIX) as listener:
            try:
                if path.is_socket():  # of a server that was killed
                    path.unlink()
                with chdir(data):
                    listener.bind(data_folder.CONTROL)
                path.chmod(0o600)  # before `listen`, so that no other account can connect in between
                listener.listen()
                listener.setblocking(False)  # noqa: FBT003 - has no keywords
                self.listeners = [listener]
            except OSError as exc:  # some shared folders of virtual machines have no sockets
                supervisor.print_event("warning:", f"`punctual reload` will not work: cannot create {path}: {exc}")
            try:
                yield
            finally:
                self._disconnect()
                if path.is_socket():
                    path.unlink()

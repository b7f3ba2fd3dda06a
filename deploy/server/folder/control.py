"""The socket in a data folder through which commands ask its server to reload, with both of its sides.

A command sends one `Request`. The server answers with lines of JSON, and the last one has the key `succeeded`.
A signal would give no answer, and would end a backup that holds the folder's lock.
"""

import json
import os
import select
import socket
import sys
import time
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, chdir, contextmanager, suppress
from enum import Enum, StrEnum, auto
from pathlib import Path

from deploy.server import supervisor
from deploy.server.folder import data_folder
from deploy.server.supervisor import data_files
from punctual.cli import prompts

RESTART_SETTINGS = (
    *("HOST", "PORT", "FLOWER_PORT", "DATABASE_URL", "REDIS_URL", "BROKER_URL"),
    *(
        "PUNCTUAL_QUEUE_PREFIX",
        "PUNCTUAL_BROKER_KEY_PREFIX",
        "PUNCTUAL_BUCKETS",
        "PUNCTUAL_SHARD_URLS",
        "PUNCTUAL_SHARD",
        "PUNCTUAL_MACHINES_LISTEN",
    ),
)
"""The settings in which old and new processes must agree, so that only a restart can change them."""


MAX_REQUEST_BYTES = 100


class Request(StrEnum):
    RELOAD = auto()
    RELOAD_UNLESS_TASKS_BREAK = auto()
    CHECK = auto()
    ADMIT_MACHINES = auto()
    REVOKE_MACHINES = auto()

    @property
    def is_about_machines(self) -> bool:
        return self in {Request.ADMIT_MACHINES, Request.REVOKE_MACHINES}


class Outcome(Enum):
    RELOADED = auto()
    CHECKED = auto()
    BREAKS_TASKS = auto()
    NOT_RUNNING = auto()
    FAILED = auto()


def reload(data: Path, *, yes: bool = False) -> Outcome:
    """Reload the server of a data folder, and print its answer. Print nothing if no server runs.

    On a terminal, ask before tasks break. The server does not wait meanwhile, so an open question delays no deploy.
    """
    printed: set[str] = set()
    if not yes and prompts.may_ask():
        outcome = _request(data, Request.RELOAD_UNLESS_TASKS_BREAK, printed)
        if outcome is not Outcome.BREAKS_TASKS:
            return outcome
        if not _confirm():
            print("punctual: not reloaded. The server runs as before.", file=sys.stderr)
            return Outcome.FAILED
    return _request(data, Request.RELOAD, printed)


def check(data: Path) -> Outcome:
    """Print the problems that a reload would have or cause. Print nothing if no server runs."""
    return _request(data, Request.CHECK, set())


def update_machines(data: Path, request: Request) -> bool:
    """Let the running server apply its register of machines, and print its answer. Return whether it has."""
    return _request(data, request, printed={""}) is Outcome.RELOADED


def _confirm() -> bool:
    print(f"Without an answer, the reload continues after {prompts.TIMEOUT} s.")
    try:
        print("Reload anyway? [y/N] ", end="", flush=True)
        return prompts.read_line(time.monotonic() + prompts.TIMEOUT).lower() in {"y", "yes"}
    except TimeoutError:
        print()
        return True
    except (EOFError, KeyboardInterrupt):
        print()
        return False


def _request(data: Path, request: Request, printed: set[str]) -> Outcome:
    try:
        if not data_folder.is_in_use(data):
            return Outcome.NOT_RUNNING
        with socket.socket(socket.AF_UNIX) as connection:
            with _inside(data):
                connection.connect(data_folder.CONTROL)
            connection.sendall(request.encode())
            return _print_answer(connection, request, printed, is_quiet=_shares_journal(data))
    except (FileNotFoundError, ConnectionRefusedError):
        action = "a change of its machines" if request.is_about_machines else "a reload"
        problem = (
            f"no server accepts {action} on {data}. It is starting or stopping, or a"
            " backup or restore uses the folder. Try again, or restart the server"
        )
    except OSError as exc:
        problem = f"cannot reach the server of {data}: {exc.strerror}. Run this command as its owner, or with sudo"
    print(f"punctual: {problem}", file=sys.stderr)
    return Outcome.FAILED


@contextmanager
def _inside(folder: Path) -> Iterator[None]:
    """Work in the folder of a socket, because its path may have only about 100 bytes."""
    previous = Path.cwd()
    os.chdir(folder)
    try:
        yield
    finally:
        with suppress(PermissionError):  # after `accounts.leave_root`, a folder such as /root is closed
            os.chdir(previous)


def _shares_journal(data: Path) -> bool:
    """Return whether `systemctl reload` runs this command. The server then writes its answer to the same journal."""
    main_process = os.environ.get("MAINPID")
    return bool(main_process) and main_process == (data / data_files.LOCK).read_text(encoding="ascii")


def _print_answer(connection: socket.socket, request: Request, printed: set[str], *, is_quiet: bool) -> Outcome:
    """Print the lines that are not in `printed`, and add them to it."""
    with suppress(ConnectionResetError), connection.makefile("rb") as lines:
        for line in lines:
            answer = json.loads(line)
            if answer.get("breaks_tasks") and request is Request.RELOAD_UNLESS_TASKS_BREAK:
                return Outcome.BREAKS_TASKS
            if answer.get("succeeded") is False:
                if not is_quiet:
                    print(f"punctual: {answer['text']}", file=sys.stderr)
                return Outcome.FAILED
            if not is_quiet and answer["text"] not in printed:
                printed.add(answer["text"])
                with suppress(OSError):  # the reader of the output may be gone, but the outcome still counts
                    encoding = sys.stdout.encoding or "utf-8"
                    print(answer["text"].encode(encoding, "backslashreplace").decode(encoding), flush=True)
            if answer.get("succeeded"):
                return Outcome.CHECKED if request is Request.CHECK else Outcome.RELOADED
    action = "change" if request.is_about_machines else "reload"
    print(f"punctual: the server has stopped before the {action} was complete", file=sys.stderr)
    return Outcome.FAILED


class Requests:
    """The server's side. Commands that connect during a reload wait, and those with equal requests share an answer."""

    def __init__(self) -> None:
        self.listeners: list[socket.socket] = []
        self.unread: list[socket.socket] = []
        self.waiting: dict[Request, list[socket.socket]] = {}
        self.clients: list[socket.socket] = []
        """The commands whose request is being answered."""
        self.subject = "reload:"

    def wait(self, timeout: float, pipes: Sequence[int] = ()) -> Request | None:
        """Return the oldest request, if there is any. The caller must answer it with `finish`.

        The wait also ends when one of the `pipes` is readable.
        """
        if not self.waiting:
            sockets = [each.fileno() for each in (*self.listeners, *self.unread)]
            select.select([*sockets, *pipes], [], [], timeout)
        self._accept()
        for client in select.select(self.unread, [], [], 0)[0]:
            self._read(client)
        request = next(iter(self.waiting), None)
        self.subject = "machines:" if request and request.is_about_machines else "reload:"
        if request:
            self.clients = self.waiting.pop(request)
        return request

    def _accept(self) -> None:
        for listener in self.listeners:
            with suppress(BlockingIOError, ConnectionAbortedError):
                while True:
                    self.unread.append(listener.accept()[0])

    def _read(self, client: socket.socket) -> None:
        self.unread.remove(client)
        try:
            request = Request(client.recv(MAX_REQUEST_BYTES).decode())
        except (OSError, ValueError):  # the command was interrupted, or belongs to a later release
            client.close()
        else:
            self.waiting.setdefault(request, []).append(client)

    def report(self, text: str) -> None:
        """Print a line of progress, here and in the commands."""
        self._send({"text": text})

    def finish(self, text: str, *, succeeded: bool, breaks_tasks: bool = False) -> None:
        self._send({"text": text, "succeeded": succeeded, "breaks_tasks": breaks_tasks})
        self._disconnect()

    def _send(self, answer: dict[str, str | bool]) -> None:
        if answer["text"]:
            supervisor.print_event(self.subject, str(answer["text"]).strip())
        for client in self.clients:
            with suppress(OSError):  # the reload goes on without a command that was interrupted or does not read
                client.send(json.dumps(answer).encode() + b"\n", socket.MSG_DONTWAIT)

    def _disconnect(self) -> None:
        while self.clients:
            self.clients.pop().close()

    @contextmanager
    def listen(self, data: Path) -> Iterator[None]:
        """Accept requests. The caller must hold the lock on the folder."""
        with ExitStack() as stack:
            try:
                self.listeners.append(stack.enter_context(_listening(data / data_folder.CONTROL)))
            except OSError as exc:  # some shared folders of virtual machines have no sockets
                problem = f"cannot create {data / data_folder.CONTROL}: {exc}"
                supervisor.print_event("warning:", f"`punctual reload` will not work: {problem}")
            try:
                yield
            finally:
                for clients in (self.unread, *self.waiting.values()):
                    self.clients += clients
                self._disconnect()


@contextmanager
def _listening(path: Path) -> Iterator[socket.socket]:
    if path.is_socket():  # of a server that was killed
        path.unlink()
    with socket.socket(socket.AF_UNIX) as listener:
        with chdir(path.parent):
            listener.bind(path.name)
        try:
            path.chmod(0o600)  # before `listen`, so that no other account can connect in between
            listener.listen()
            listener.setblocking(False)  # noqa: FBT003 - has no keywords
            yield listener
        finally:
            path.unlink(missing_ok=True)

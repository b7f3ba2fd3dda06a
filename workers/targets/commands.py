"""Executes a program of `shell.run`: passes its output on to the run, and describes its failure."""

import asyncio
import codecs
import signal
from collections.abc import Collection
from functools import partial
from typing import TextIO

from app import secrets
from punctual.execution import output
from workers import memory_kills, programs
from workers.attempt import outcomes, run_context, stop_signal
from workers.attempt import output as run_output
from workers.programs import Ending, printed_errors
from workers.programs.backlog import Backlog
from workers.programs.excerpt import Excerpt

MAX_MESSAGE = 2000
"""Maximum characters of the last line of a program, which the error message contains."""

MAX_EXCEPTION = 160
"""Maximum characters of the exception in that message. A notification must have room for the exit code too."""

KEPT_END = 32 * 1024
"""Characters in which an exception is searched. Its message may list hundreds of invalid fields."""

TIMEOUT_MARGIN = 1.0
"""Seconds before the timeout at which the wait for daemons ends, so that it does not fail a finished program."""

STOP_HELPERS = """`trap 'trap "" TERM; kill 0' EXIT`"""


class ProgramFailed(RuntimeError):
    """The program could not be started, or ended with an unexpected code."""

    def __init__(self, *args: object, returncode: int | None = None) -> None:
        super().__init__(*args)
        self.returncode = returncode


class ProgramLost(ProgramFailed, outcomes.ProcessLost):
    """The reaper of the program was killed."""


class Stream:
    """Prints one stream of a program, so that the text becomes output of the run."""

    def __init__(self, name: str, file: TextIO) -> None:
        self.name = name
        self.file = file
        self.after_gap: str | None = None
        """The text after skipped bytes, while it may hold the end of a secret."""
        self.decoder = codecs.getincrementaldecoder("utf-8")(errors="replace")
        self.end = ""
        self.excerpt = Excerpt()

    def add(self, chunk: bytes) -> None:
        """Print a chunk. An empty one ends the stream."""
        text = self.decoder.decode(chunk, final=not chunk)
        if self.after_gap is not None:
            self.after_gap += text
            search = secrets.searches().output
            needed = 2 * search.max_length
            if chunk and len(self.after_gap) < needed:
                return
            # after any secret that the gap has cut in two, and not inside the next one
            cut = search.safe_end(self.after_gap[:needed]) if len(self.after_gap) >= needed else needed
            dropped, text, self.after_gap = self.after_gap[:cut], self.after_gap[cut:], None
            self._leave_out(len(dropped.encode()))
        self.write(text)
        self.excerpt.add(text)
        self.end = (self.end + text)[-KEPT_END:]

    def write(self, text: str) -> None:
        self.file.write(text)

    def skip(self, size: int) -> None:
        """Leave out so many bytes before the next chunk."""
        self._leave_out(size + len((self.after_gap or "").encode()))
        self.decoder.reset()
        self.after_gap = self.end = ""

    def _leave_out(self, size: int) -> None:
        if size:
            run_output.skip(self.name, size)
            self.excerpt.skip(size)

    def last_text(self) -> str:
        """Return the end of the stream without secrets. They are masked before any cut."""
        return secrets.mask(output.clean(secrets.mask(self.end))).strip()


async def execute(
    argv: list[str],
    env: dict[str, str],
    cwd: str | None,
    stdout: Stream,
    stderr: Stream,
    *,
    keep_daemons: bool = False,
    accepted: Collection[int] = (0,),
) -> Ending:
    """Run a program. `accepted` has the exit codes that are no failure. Raise OSError if it cannot start."""
    backlog, waits = Backlog(margin=2 * secrets.searches().output.max_length, is_full=run_output.is_full), []
    readers = partial(backlog.add, stdout), partial(backlog.add, stderr)
    deadline = run_context.deadline.get() - TIMEOUT_MARGIN

    def announce(names: str) -> None:
        waits.append(f"The program had left {names} running. Raise the timeout, or end helpers with {STOP_HELPERS}.")
        run_output.warn(f"The program has ended. Waiting for {names}.")

    try:
        end = await programs.run(
            argv,
            env,
            cwd,
            *readers,
            deadline=deadline,
            on_wait=announce,
            catch_up=backlog.catch_up,
            keep_daemons=keep_daemons,
            accepted=accepted,
        )
    except ConnectionError:
        raise ProgramLost(f"{argv[0]} was lost, because the process that watches it was killed") from None
    except asyncio.CancelledError as exc:
        exc.__notes__ = waits
        raise
    finally:
        await backlog.finish()
    if end.killed:
        run_output.warn(f"Punctual killed {', '.join(end.killed)}, which the program had left running.")
    if end.code in accepted and end.is_signalled:
        stop_signal.raise_if_stopping()
    return end


def describe_failure(program: str, end: Ending, stdout: Stream, stderr: Stream) -> str:
    """Return the last line of a program, its exception if that line is not its first one, and its exit code."""
    code = end.code
    text, ending = stderr.last_text() or stdout.last_text(), f"{program} {describe_ending(code)}"
    if end.has_lacked_memory:
        ending += f". {memory_kills.CAUSE}"
    if not text:
        return ending
    line = text.rpartition("\n")[2][-MAX_MESSAGE:]
    if code > 0 and (exception := printed_errors.find(text)):  # a signal prints no exception, so it is an earlier one
        return f"{line} [{exception[:MAX_EXCEPTION]}] ({ending})"
    return f"{line} ({ending})"


def describe_ending(code: int) -> str:
    if code < 0:
        number = -code  # most real-time signals have no name
        return f"was ended by signal {next((each.name for each in signal.Signals if each == number), number)}"
    return f"ended with code {code}"

"""`shell.run` runs a program. Workers only import and offer it if `PUNCTUAL_SHELL` is on."""

import codecs
import errno
import os
import signal
import sys
from functools import partial
from typing import Any, TextIO

from app import messages, secrets
from app.arguments import placeholders, validation
from app.broker.celery_app import celery_app
from punctual.execution import output
from workers import programs
from workers.attempt import coroutines, outcomes, run_context
from workers.attempt import output as run_output
from workers.programs.backlog import Backlog
from workers.programs.excerpt import Excerpt

MAX_MESSAGE = 2000
"""Maximum characters of the last line of a program, which the error message contains."""

TIMEOUT_MARGIN = 1.0
"""Seconds before the timeout at which the wait for leftovers ends, so that it does not fail a finished program."""

DEFAULT_VARIABLES = {"PATH": os.defpath, "PYTHONUNBUFFERED": "1"}
"""Python buffers its output to a pipe, so a script that is stopped would lose its last lines."""

INHERITED_VARIABLES = ("PATH", "HOME", "LOGNAME", "LANG", "LC_ALL", "TZ", "TMPDIR")
"""The only variables of the worker's environment that a program gets, because others hold secrets."""

SIGPIPE_CODES = (-signal.SIGPIPE, 128 + signal.SIGPIPE)
"""The codes of a program that SIGPIPE has ended, and of a shell that reports this."""

SIGPIPE_ADVICE = (
    "SIGPIPE ends a program if the next one in its pipeline stops reading early, as `head` and `grep -q` do."
    " If that is intended, read the rest too: `… | { head -1; cat >/dev/null; }`."
)

BASH_ADVICE = "Install bash on the worker, and check PATH. Or write `sh -c '…'`, without “Run in a shell” in the form."


class ProgramFailed(RuntimeError):
    """The program could not be started, or ended with a code other than 0."""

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
            needed = 2 * secrets.max_length()
            if chunk and len(self.after_gap) < needed:
                return
            # after any secret that the gap has cut in two, and not inside the next one
            cut = secrets.safe_end(self.after_gap[:needed]) if len(self.after_gap) >= needed else needed
            dropped, text, self.after_gap = self.after_gap[:cut], self.after_gap[cut:], None
            self._leave_out(len(dropped.encode()))
        self.file.write(text)
        self.excerpt.add(text)
        self.end = (self.end + text)[-2 * MAX_MESSAGE :]

    def skip(self, size: int) -> None:
        """Leave out so many bytes before the next chunk."""
        self._leave_out(size + len((self.after_gap or "").encode()))
        self.decoder.reset()
        self.after_gap = self.end = ""

    def _leave_out(self, size: int) -> None:
        if size:
            run_output.skip(self.name, size)
            self.excerpt.skip(size)

    def add_notice(self, text: str) -> None:
        """Print a line that is not from the program, and therefore belongs neither to its result nor to its error."""
        if self.end and not self.end.endswith("\n"):
            self.file.write("\n")
        self.file.write(f"{text}\n")

    def last_line(self) -> str:
        """Return the last line with text, shortened only after secrets are masked."""
        return secrets.mask(output.clean(secrets.mask(self.end))).strip().rpartition("\n")[2][-MAX_MESSAGE:]


@celery_app.task(name=messages.COMMAND, batchable=False)  # type: ignore[untyped-decorator]
def run(argv: list[str], env: dict[str, str] | None = None, cwd: str | None = None) -> Any:
    """Run a program, given as a list of its name and arguments. Fail if it ends with a code other than 0."""
    for _, problem in validation.program_errors(locals()):
        raise ValueError(problem)
    env = env or {}
    if run := run_context.current():
        arguments = {"argv": argv, "env": env, "cwd": cwd}
        argv, env, cwd = placeholders.fill("shell.run", arguments, run, run_output.warn).values()
        env = {f"PUNCTUAL_{name.upper()}": value for name, value in placeholders.run_values(run).items()} | env
        env.setdefault("RUN_ID", run.id)  # the old name of PUNCTUAL_RUN
    # not `async def`, because beats would then send commands to the event loops of releases that block on them
    return coroutines.finish(_supervise(argv, _environment(env), cwd))


async def _supervise(argv: list[str], env: dict[str, str], cwd: str | None) -> dict[str, Any]:
    stdout, stderr = Stream("stdout", sys.stdout), Stream("stderr", sys.stderr)
    backlog = Backlog(margin=2 * secrets.max_length())
    readers = partial(backlog.add, stdout), partial(backlog.add, stderr)
    deadline = run_context.deadline.get() - TIMEOUT_MARGIN
    try:
        code, killed = await programs.run(argv, env, cwd, *readers, deadline=deadline)
    except ConnectionError:  # the reaper was killed before it had started the program
        code, killed = programs.Ending(None)
    except OSError as exc:
        message = f"cannot start {argv[0]}: {exc}"
        if argv[0] == "bash" and str(exc) == os.strerror(errno.ENOENT):
            message += f". {BASH_ADVICE}"
        raise ProgramFailed(message) from None
    finally:
        backlog.flush()
    if code is None:
        raise ProgramLost(f"{argv[0]} was lost, because the process that watches it was killed")
    if killed:
        stderr.add_notice(
            f"Punctual killed {', '.join(killed)}, which the program had left running. Its work may be incomplete."
            " Let the script wait for it: `set -o pipefail; { SCRIPT; } 2>&1 | cat`."
        )
    if code != 0:
        line, ending = stderr.last_line() or stdout.last_line(), f"{argv[0]} {_ending(code)}"
        message = f"{line} ({ending})" if line else ending
        if code in SIGPIPE_CODES:
            message += f". {SIGPIPE_ADVICE}"
        raise ProgramFailed(message, returncode=code)
    result: dict[str, Any] = {"code": code}
    result["stdout"], result["stdout_truncated"] = stdout.excerpt.finish()
    result["stderr"], result["stderr_truncated"] = stderr.excerpt.finish()
    if killed:
        result["killed"] = list(killed)
    return result


def _environment(variables: dict[str, str]) -> dict[str, str]:
    return (
        DEFAULT_VARIABLES | {name: os.environ[name] for name in INHERITED_VARIABLES if name in os.environ} | variables
    )


def _ending(code: int) -> str:
    if code < 0:
        number = -code  # most real-time signals have no name
        return f"was ended by signal {next((each.name for each in signal.Signals if each == number), number)}"
    return f"ended with code {code}"

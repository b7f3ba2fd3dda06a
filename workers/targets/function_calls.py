"""Calls a function with a project's own Python, for projects and `shell.run`. See `punctual.own_python`."""

import asyncio
import dataclasses
import json
import math
import re
import shlex
import signal
import sys
from contextlib import suppress
from pathlib import Path
from typing import Any

import punctual
from app import errors, redaction, secrets
from punctual.execution import excerpts, results
from punctual.own_python import LAUNCHER, MARKS, OUTCOME, PYTHON_ADVICE, REQUEST, RUN, SCRIPT, STACK
from punctual.types import Json
from workers.attempt import output, run_context
from workers.attempt.tracebacks import RemoteError
from workers.targets import commands, script_folders
from workers.targets.commands import ProgramFailed, ProgramLost, Stream

RETURNED = "The function returned only afterwards, or left a thread running. Raise the timeout, or end the thread."

_STREAMS = {mark: stream for stream, mark in MARKS.items()}
_MARK = re.compile(f"([{''.join(_STREAMS)}])")
_FRAME = re.compile(r'^(  File "(.*)", line \d+) in (.*)', re.MULTILINE)


class _Output(Stream):
    """Divides the standard output into printed text and log records."""

    def __init__(self) -> None:
        super().__init__("stdout", sys.stdout)

    def write(self, text: str) -> None:
        current = output.current()
        for part in _MARK.split(text):
            if part in _STREAMS:
                self.name = _STREAMS[part]  # a gap drops the unfinished line of this stream, with its half of a secret
            elif part and (current is None or not current.write(self.name, part)):
                self.file.write(part)


async def call(request: Json, python: list[str], env: dict[str, str], cwd: str | None) -> Any:
    """Return the result of a function, or raise its error."""
    function = request["function"]
    place = {"python": shlex.join(redaction.mask(python)), "directory": _directory(cwd)}
    failure = f"Cannot call {function} with {place['python']} in {place['directory']}"
    stdout, stderr = _Output(), Stream("stderr", sys.stderr)
    request = {"args": [], "kwargs": {}} | request | place | {"worker_bin": str(Path(sys.executable).parent)}
    # in files, because other users would see the arguments in a command line
    files = {REQUEST: json.dumps(request), RUN: json.dumps(await _describe_run())}
    with script_folders.create("call", LAUNCHER, SCRIPT, files) as folder:
        try:
            (folder / "punctual").symlink_to(Path(punctual.__file__).parent)
            end = await commands.execute([*python, str(folder / LAUNCHER), function], env, cwd, stdout, stderr)
        except OSError as exc:
            raise ProgramFailed(f"{failure}: {exc}. Check the project's Python and its folder.") from None
        except asyncio.CancelledError as exc:
            outcome = _read_outcome(folder)
            error = RemoteError(outcome.get("error", {}).get("traceback") or _read_stack(folder))
            error.__notes__ = getattr(exc, "__notes__", None) or [RETURNED] * ("result" in outcome or "skip" in outcome)
            raise error from None
        outcome, has_started, code = _read_outcome(folder), not (folder / REQUEST).exists(), end.code
        if "error" in outcome:
            raise _error(outcome, code)
    if outcome and outcome["is_interrupted"]:  # a shutdown's signal, so the run must be repeated
        raise ProgramFailed(f"SIGTERM interrupted {function}. Its work may be incomplete.", returncode=-signal.SIGTERM)
    if outcome and code == 0:
        if "skip" in outcome:
            raise punctual.Skip(outcome["skip"])
        return _result(outcome)
    cause = _MARK.sub("", commands.describe_failure(python[0], end, stdout, stderr))
    if not has_started:
        raise ProgramFailed(f"{failure}: {cause}. {PYTHON_ADVICE}", returncode=code)
    if outcome:  # its threads and exit handlers may not have finished
        raise ProgramFailed(f"{function} has returned, but then its Python failed: {cause}", returncode=code)
    kind = ProgramLost if _is_crash(code) else ProgramFailed
    raise kind(f"{function} has not returned: {cause}", returncode=code)


def _directory(cwd: str | None) -> str:
    try:
        return str(Path(cwd or "").absolute())
    except OSError:  # a deploy has deleted the worker's directory
        return cwd or "."


async def _describe_run() -> Json | None:
    run = run_context.current()
    if run is None:
        return None
    fields = {field.name: getattr(run, field.name) for field in dataclasses.fields(run)}
    fields |= {"scheduled_for": run.scheduled_for.isoformat(), "planned_for": run.planned_for.isoformat()}
    # Only a function that reads it must fail. RuntimeError means that the system has no thread left.
    with suppress(errors.Unavailable, RuntimeError):
        fields["last_success"] = _describe_success(await asyncio.to_thread(lambda: run.last_success))
    if cause := run.caused_by:
        fields["caused_by"] = json.dumps(vars(cause) | {"result": excerpts.plain(cause.result)})
    return fields | {"zone": str(run.scheduled_for.tzinfo)}


def _describe_success(success: punctual.LastSuccess | None) -> Json | None:
    if success is None:
        return None
    times = {"planned_for": success.planned_for.isoformat(), "started_at": success.started_at.isoformat()}
    return {"id": success.id, "result": excerpts.plain(success.result), **times}


def _read_outcome(folder: Path) -> Json:
    """Return the outcome, which is empty if the function has not ended."""
    with suppress(FileNotFoundError):
        return dict(json.loads((folder / OUTCOME).read_bytes()))
    return {}


def _read_stack(folder: Path) -> str | None:
    """Return the place of a function that did not react to SIGTERM, as a traceback."""
    try:
        first_dump = (folder / STACK).read_text(errors="replace").partition("\nStack ")[0]
    except FileNotFoundError:
        return None
    frames = [
        f"{place}, in {name}\n"
        for place, file, name in reversed(_FRAME.findall(first_dump))
        if not file.startswith((str(folder), "<frozen importlib"))
    ]
    return "".join(["Traceback (most recent call last):\n", *frames]) if frames else None


def _result(outcome: Json) -> Any:
    text, size = outcome["result"], outcome["size"]
    if size == len(text):
        with suppress(ValueError, RecursionError):  # the other Python may allow more digits or levels
            return json.loads(text)
    return json.loads(results.note(secrets.mask_result(text, results.MAX_RESULT), size))


def _error(outcome: Json, code: int) -> Exception:
    """Return an exception that has the same effect on retries as the function's, and is recorded like it."""
    after = outcome["after"]
    exc: Exception
    if after is None or outcome["is_interrupted"]:  # the signal may have caused that exception
        exc = ProgramFailed(returncode=code)
    elif after == math.inf:
        exc = punctual.PermanentFailure()
    elif outcome["is_busy"]:
        exc = punctual.ReceiverBusy(after=after)
    else:
        exc = punctual.RetryLater(after=after)
    vars(exc)["punctual_details"] = outcome["error"]
    return exc


def _is_crash(code: int) -> bool:
    """Return whether a signal other than SIGTERM has ended the Python. A wrapper adds the signal's number to 128."""
    number = -code if code < 0 else code - 128
    return number in signal.valid_signals() and number != signal.SIGTERM

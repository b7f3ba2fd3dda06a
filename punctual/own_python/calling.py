"""Calls the requested function, and writes its outcome for the worker."""

import inspect
import json
import os
import select
import signal
import sys
import threading
from collections.abc import Callable
from contextlib import ExitStack, suppress
from datetime import datetime
from functools import partial
from pathlib import Path
from typing import Any
from zoneinfo import ZoneInfo

from punctual import context, exceptions
from punctual.execution import endings, excerpts, results, tracebacks
from punctual.own_python import NEW_OUTCOME, OUTCOME, REQUEST, RUN, STACK, clear, finding, logs
from punctual.own_python.stopping import Stop
from punctual.types import Json

MAX_TEXT = 4 * results.MAX_RESULT
"""Characters of a result or error that the worker gets. It cuts them again, after it has masked their secrets."""

QUIET_WAIT = 1.0
"""Seconds after the function's end at which the output names the background work that remains."""

FAILED_WAIT = 5.0
"""Seconds that background work gets after an error."""

HIDDEN_FILES = (f"{Path(context.__file__).parent}/", f"{Path(inspect.__file__).parent}/asyncio/", "<frozen ")

_lifetime = ExitStack()


def main(folder_name: str) -> None:
    folder = Path(folder_name)
    request = json.loads((folder / REQUEST).read_bytes())
    (folder / REQUEST).unlink()
    join_run(folder_name)
    # Only now, so that the project's modules hide none that this program needs. Spawned processes get this path too.
    sys.path.insert(0, os.getcwd())  # noqa: PTH109 - the path holds texts
    _prefer_own_programs(request["worker_bin"])
    if "checks" in request:
        from punctual.own_python import checking  # noqa: PLC0415 - its imports would delay each run

        checking.report(request, folder)
    sys.argv[:] = [request["function"]]
    capture, stop, pid = logs.Capture(), Stop(), os.getpid()
    capture.install()
    stop.install(folder / STACK)
    with ExitStack() as cleanup:
        try:
            try:
                function = finding.find(request["function"], request)
                capture.is_importing = False
                text = results.encode(_call(function, request, stop, cleanup))
            finally:
                stop.may_raise = False  # inside of the outer `try`, because the exception may come just before
            outcome: Json = {"result": text[:MAX_TEXT], "size": len(text)}
        except BaseException as exc:
            if os.getpid() != pid:  # a fork of the function exits in its own way
                raise
            skip = exceptions.find_skip(exc)
            outcome = {"skip": results.to_text(skip, str)[:MAX_TEXT]} if skip else _failure(exc)
        if os.getpid() != pid:
            return
        outcome["is_interrupted"] = stop.is_requested
        _report(outcome, folder, capture.pipe, stop)
        code = 128 + signal.SIGTERM if stop.is_requested else int("error" in outcome)
        # Python waits for background work, as after any script. That cannot turn an error into a success.
        if code:
            _call_later(FAILED_WAIT, partial(os._exit, code))
        else:
            _call_later(QUIET_WAIT, partial(_announce_wait, capture))
    sys.exit(code)


def join_run(folder_name: str) -> None:
    """Make `current_run` work in this process, until its exit."""
    if fields := json.loads(Path(folder_name, RUN).read_bytes()):
        zone = fields.pop("zone")
        has_read = "last_success" in fields
        success = _last_success(fields.pop("last_success", None), fields["task_name"], zone)
        run = _current_run(fields, zone)
        _lifetime.enter_context(context.running(run, last_success=success if has_read else _refuse_last_success))


def _prefer_own_programs(worker_bin: str) -> None:
    """Let subprocesses find the programs of this Python's environment, and those of the worker's only last."""
    own, path = str(Path(sys.executable).parent), os.get_exec_path()
    if path[0] == worker_bin != own:
        path.append(path.pop(0))
    if sys.prefix != sys.base_prefix or own not in path:  # a folder of the system keeps its position
        path.insert(0, own)
    os.environ["PATH"] = os.pathsep.join(path)


def _current_run(fields: Json, zone: str) -> context.CurrentRun:
    for name in ("scheduled_for", "planned_for"):
        fields[name] = _local_time(fields[name], zone)
    fields["caused_by"] = context.decode_cause(fields["caused_by"])
    return context.CurrentRun(**fields)


def _last_success(fields: Json | None, task_name: str, zone: str) -> context.LastSuccess | None:
    if fields is None:
        return None
    times = {name: _local_time(fields[name], zone) for name in ("planned_for", "started_at")}
    return context.LastSuccess(id=fields["id"], result=excerpts.mark(fields["result"], task_name), **times)


def _refuse_last_success(_run: context.CurrentRun) -> None:
    raise RuntimeError("The worker could not read last_success at the start of this run. Retry the run.")


def _local_time(text: str, zone: str) -> datetime:
    time = datetime.fromisoformat(text)
    with suppress(KeyError):  # this Python may lack the zone, or have other rules. The worker's offset counts.
        local = time.astimezone(ZoneInfo(zone))
        if local.utcoffset() == time.utcoffset():
            return local
    return time


def _call(function: Callable[..., Any], request: Json, stop: Stop, cleanup: ExitStack) -> Any:
    try:
        result = function(*request["args"], **request["kwargs"])
        if inspect.iscoroutine(result):
            result = stop.finish(result, cleanup)
    except BaseException as exc:
        if not endings.is_success(exc):
            raise
        return None
    endings.check_result(result)
    return result


def _failure(exc: BaseException) -> Json:
    trace = None
    with suppress(Exception):  # formatting runs the exception's own code
        trace = tracebacks.text(exc, lambda file: not file.startswith(HIDDEN_FILES))
    exc = exceptions.unwrap(exc)
    error = {
        "type": type(exc).__name__,
        "message": results.to_text(exc, str)[:MAX_TEXT],
        "traceback": trace and trace[-MAX_TEXT:],
    }
    return {"error": error, "after": exceptions.after(exc), "is_busy": isinstance(exc, exceptions.ReceiverBusy)}


def _report(outcome: Json, folder: Path, pipe: int, stop: Stop) -> None:
    """Write the outcome. It may hold secrets, so the folder is deleted if the worker ends before this process."""

    def delete_if_abandoned() -> None:
        poll = select.poll()
        poll.register(pipe, 0)  # a pipe without a reader reports an error
        if any(events & (select.POLLERR | select.POLLHUP) for _, events in poll.poll(0)):
            clear(folder)

    (folder / NEW_OUTCOME).write_text(json.dumps(outcome))
    (folder / NEW_OUTCOME).replace(folder / OUTCOME)  # the process may be killed at any moment
    stop.on_late_signal = delete_if_abandoned  # the end of the worker causes SIGTERM
    delete_if_abandoned()


def _announce_wait(capture: logs.Capture) -> None:
    names = [each.name for each in threading.enumerate() if not each.daemon and each is not threading.main_thread()]
    capture.send("note", f"The function has ended. Waiting for {', '.join(names) or 'processes or exit handlers'}.\n")


def _call_later(seconds: float, function: Callable[[], None]) -> None:
    timer = threading.Timer(seconds, function)
    timer.daemon = True
    with suppress(RuntimeError):  # the system has no thread left
        timer.start()

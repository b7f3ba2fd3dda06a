"""`shell.run` runs a program. Workers only import and offer it if `PUNCTUAL_SHELL` is on."""

import errno
import os
import signal
import sys
from typing import Any

from app import messages
from app.arguments import placeholders, shell_scripts, validation
from app.broker.celery_app import celery_app
from workers.attempt import coroutines, run_context
from workers.targets import commands, function_calls, script_folders
from workers.targets.commands import ProgramFailed, Stream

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


@celery_app.task(name=messages.COMMAND, batchable=False)  # type: ignore[untyped-decorator]
def run(
    argv: list[str],
    env: dict[str, str] | None = None,
    cwd: str | None = None,
    call: dict[str, Any] | None = None,
    *,
    keep_daemons: bool = False,
) -> Any:
    """Run a program, given as a list of its name and arguments. Fail if it ends with a code other than 0."""
    for _, problem in validation.program_errors(locals()):
        raise ValueError(problem)
    env = env or {}
    if run := run_context.current():
        arguments = {"argv": argv, "env": env, "cwd": cwd, "call": call}
        argv, env, cwd, call = placeholders.fill("shell.run", arguments, run).values()
        env = {f"PUNCTUAL_{name.upper()}": value for name, value in placeholders.run_values(run).items()} | env
        env.setdefault("RUN_ID", run.id)
    # not `async def`, because beats would then send commands to the event loops of other targets
    if call is not None:
        return coroutines.finish(function_calls.call(call, argv, _environment(env), cwd))
    if runner := shell_scripts.file_runner(argv):
        return coroutines.finish(_supervise_file(runner, argv[-1], _environment(env), cwd, keep_daemons=keep_daemons))
    return coroutines.finish(_supervise(argv, _environment(env), cwd, keep_daemons=keep_daemons))


async def _supervise_file(
    runner: list[str], script: str, env: dict[str, str], cwd: str | None, *, keep_daemons: bool
) -> dict[str, Any]:
    """Run a script with a `#!` line as a file, because it may refer to itself."""
    run = run_context.current()
    name = f"task-{run.task_id}" if run else "script"  # scripts name their locks and logs after `$0`
    with script_folders.create("script", name, script, {}) as folder:
        return await _supervise([*runner, str(folder / name)], env, cwd, keep_daemons=keep_daemons)


async def _supervise(argv: list[str], env: dict[str, str], cwd: str | None, *, keep_daemons: bool) -> dict[str, Any]:
    stdout, stderr = Stream("stdout", sys.stdout), Stream("stderr", sys.stderr)
    try:
        end = await commands.execute(argv, env, cwd, stdout, stderr, keep_daemons=keep_daemons)
    except OSError as exc:
        message = f"cannot start {argv[0]}: {exc}"
        if argv[0] == "bash" and str(exc) == os.strerror(errno.ENOENT):
            message += f". {BASH_ADVICE}"
        raise ProgramFailed(message) from None
    code = end.code
    if code != 0:
        message = commands.describe_failure(argv[0], end, stdout, stderr)
        if code in SIGPIPE_CODES:
            message += f". {SIGPIPE_ADVICE}"
        raise ProgramFailed(message, returncode=code)
    result: dict[str, Any] = {"code": code}
    result["stdout"], result["stdout_truncated"] = stdout.excerpt.finish()
    result["stderr"], result["stderr_truncated"] = stderr.excerpt.finish()
    if end.killed:
        result["killed"] = list(end.killed)
    return result


def _environment(variables: dict[str, str]) -> dict[str, str]:
    return (
        DEFAULT_VARIABLES | {name: os.environ[name] for name in INHERITED_VARIABLES if name in os.environ} | variables
    )

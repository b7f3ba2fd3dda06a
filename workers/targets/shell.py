"""`shell.run` runs a program. Workers only import and offer it if `PUNCTUAL_SHELL` is on."""

import errno
import os
import signal
import sys
from typing import Any, NamedTuple

import punctual
from app import messages
from app.arguments import placeholders, shell_scripts, validation, variables
from app.broker.celery_app import celery_app
from workers.attempt import coroutines, last_success, run_context
from workers.targets import commands, function_calls, script_folders
from workers.targets.commands import ProgramFailed, Stream

SIGPIPE_CODES = (-signal.SIGPIPE, 128 + signal.SIGPIPE)
"""The codes of a program that SIGPIPE has ended, and of a shell that reports this."""

SIGPIPE_ADVICE = (
    "SIGPIPE ends a program if the next one in its pipeline stops reading early, as `head` and `grep -q` do."
    " If that is intended, read the rest too: `… | { head -1; cat >/dev/null; }`."
)

BASH_ADVICE = "Install bash on the worker, and check PATH. Or write `sh -c '…'`, without “Run in a shell” in the form."


class _Rules(NamedTuple):
    """The arguments that decide how a program ends."""

    expect: list[int]
    skip_on: list[int]
    keep_daemons: bool


@celery_app.task(name=messages.COMMAND, batchable=False, runs_program=True)  # type: ignore[untyped-decorator]
def run(
    argv: list[str],
    env: dict[str, str] | None = None,
    cwd: str | None = None,
    call: dict[str, Any] | None = None,
    *,
    keep_daemons: bool = False,
    expect: list[int] | None = None,
    skip_on: list[int] | None = None,
) -> Any:
    """Run a program, given as a list of its name and arguments. Fail unless `expect` or `skip_on` has its exit code."""
    for _, problem in validation.program_errors(locals()):
        raise ValueError(problem)
    arguments = {"argv": argv, "env": env or {}, "cwd": cwd, "call": call}
    # not `async def`, because beats would then send commands to the event loops of other targets
    return coroutines.finish(_run(arguments, _Rules(expect or [0], skip_on or [], keep_daemons)))


async def _run(arguments: dict[str, Any], rules: _Rules) -> Any:
    if run := run_context.current():
        if placeholders.uses_last_success(arguments):
            run = await last_success.add_values(run)
        arguments = placeholders.fill("shell.run", arguments, run)
    argv, env, cwd = arguments["argv"], variables.of_command(run, os.environ) | arguments["env"], arguments["cwd"]
    if arguments["call"] is not None:
        return await function_calls.call(arguments["call"], argv, env, cwd)
    if runner := shell_scripts.file_runner(argv):
        # a script with a `#!` line may refer to itself, and name its locks and logs after `$0`
        name = f"task-{run.task_id}" if run else "script"
        with script_folders.create("script", name, argv[-1], {}) as folder:
            return await _supervise([*runner, str(folder / name)], env, cwd, rules)
    return await _supervise(argv, env, cwd, rules)


async def _supervise(argv: list[str], env: dict[str, str], cwd: str | None, rules: _Rules) -> dict[str, Any]:
    stdout, stderr = Stream("stdout", sys.stdout), Stream("stderr", sys.stderr)
    accepted = {*rules.expect, *rules.skip_on}
    try:
        end = await commands.execute(argv, env, cwd, stdout, stderr, keep_daemons=rules.keep_daemons, accepted=accepted)
    except OSError as exc:
        message = f"cannot start {argv[0]}: {exc}"
        if argv[0] == "bash" and str(exc) == os.strerror(errno.ENOENT):
            message += f". {BASH_ADVICE}"
        raise ProgramFailed(message) from None
    code = end.code
    if code not in rules.expect:
        message = commands.describe_failure(argv[0], end, stdout, stderr)
        if code in rules.skip_on:
            raise punctual.Skip(message)
        if code in SIGPIPE_CODES:
            message += f". {SIGPIPE_ADVICE}"
        raise ProgramFailed(message, returncode=code)
    result: dict[str, Any] = {"code": code}
    result["stdout"], result["stdout_truncated"] = stdout.excerpt.finish()
    result["stderr"], result["stderr_truncated"] = stderr.excerpt.finish()
    if end.killed:
        result["killed"] = list(end.killed)
    return result

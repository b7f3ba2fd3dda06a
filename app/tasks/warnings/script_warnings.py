"""Finds shell scripts that succeed although they went wrong: by their pipelines, or by an ignored `#!` line."""

import re
from pathlib import PurePosixPath

from app.arguments import shell_scripts

WARNING = (
    "Only the last command of a pipeline decides whether the run succeeds, so an earlier failure goes unnoticed."
    " Run the script with bash -o pipefail -c."
)

_TEXT = re.compile(r"""\\.|'[^']*'|"(?:\\.|[^"\\])*+"|(?<!\S)#[^\n]*""", re.DOTALL)
"""Escaped characters, quoted texts and comments."""

_SUBSTITUTION = re.compile(r"(?<!\\)\$\([^()]*\)")

_ALTERNATIVES = re.compile(r"(?:\bin\s|;;)\s*+\(?[^();\n]{1,200}\)|\(\([^()]*\)\)|\[\[ .{1,200}? \]\]")
"""Patterns of `case`, arithmetic and conditions, in which a bar is no pipe."""

_PIPE = re.compile(r"(?<![|>])\|(?!\||\s*[ef]?grep\s+(-\w+\s+)*-(\w*q|-quiet|-silent))")
"""A pipe, except into `grep -q`: with pipefail, its match could count as a failure."""


def warnings(argv: object) -> list[str]:
    """Return the warnings about the scripts of a command."""
    found = []
    for script in shell_scripts.scripts(argv):
        if _ignores_shebang(argv, script):
            line = script.partition("\n")[0][:100]
            found.append(
                f"The line {line} has no effect, because the command chooses the shell and its options."
                " To apply it, save the script as a file, and run that file."
            )
    if hide_failures(argv):
        found.append(WARNING)
    return found


def hide_failures(argv: object) -> bool:
    """Return whether a command passes a pipeline to a shell that ignores its earlier exit codes."""
    is_shell = isinstance(argv, list) and any(
        shell_scripts.SHELLS.fullmatch(PurePosixPath(str(word)).name) for word in argv
    )
    if not is_shell or re.search("pipe_?fail|pipestatus", str(argv), re.IGNORECASE):
        return False
    return any(_PIPE.search(_code(script)) for script in shell_scripts.scripts(argv))


def _ignores_shebang(argv: object, script: str) -> bool:
    """Return whether a `#!` line names an interpreter or an option that the command lacks. Any shell will do for sh."""
    assert isinstance(argv, list)
    given = {PurePosixPath(str(word)).name for word in argv}
    wanted = {PurePosixPath(word).name for word in shell_scripts.shebang(script)}
    return bool(wanted - given - {"env", "-S", "sh"})


def _code(script: str) -> str:
    return _ALTERNATIVES.sub("", _TEXT.sub(_keep_commands, script))


def _keep_commands(text: re.Match[str]) -> str:
    """Replace a text with a word. A command substitution in double quotes is still executed."""
    if not text[0].startswith('"'):
        return "_"
    return "_" + _TEXT.sub("_", " ".join(_SUBSTITUTION.findall(text[0])))

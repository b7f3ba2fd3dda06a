"""Finds shell pipelines whose exit code hides the failure of a command."""

import re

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

_PIPE = re.compile(r"(?<![|>])\|(?!\|)")


def hide_failures(argv: object) -> bool:
    """Return whether a command passes a pipeline to a shell that ignores its earlier exit codes."""
    if re.search("pipe_?fail|pipestatus", str(argv), re.IGNORECASE):
        return False
    for script in shell_scripts.scripts(argv):
        code = _ALTERNATIVES.sub("", _TEXT.sub(_keep_commands, script))
        if _PIPE.search(code):
            return True
    return False


def _keep_commands(text: re.Match[str]) -> str:
    """Replace a text with a word. A command substitution in double quotes is still executed."""
    if not text[0].startswith('"'):
        return "_"
    return "_" + _TEXT.sub("_", " ".join(_SUBSTITUTION.findall(text[0])))

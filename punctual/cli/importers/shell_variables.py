"""Finds the variables that a shell command expects in its environment."""

import re
from collections.abc import Collection

INHERITED = ("PATH", "HOME", "LOGNAME", "LANG", "LC_ALL", "TZ", "TMPDIR")
"""The variables that `shell.run` passes on from the worker."""

_NAME = r"[A-Za-z_][A-Za-z0-9_]*+"
_PROVIDED = re.compile(r"PUNCTUAL_(TASK|RUN|ATTEMPT|SCHEDULED_FOR|PLANNED_FOR)|PWD|OLDPWD|PPID|IFS|RANDOM|LINENO|_")
_OF_BASH = re.compile(r"BASH\w*|HOSTNAME|E?UID|SECONDS|EPOCH(SECONDS|REALTIME)|PIPESTATUS|REPLY|OSTYPE|SRANDOM")
_TEXT = re.compile(
    r"""sh\s+(?:-\w++\s+){0,3}-\w*c\s+'(?P<script>[^']*+)'|(?P<quoted>"(?:\\.|[^"\\])*+")|\\.|'[^']*+'|(?<!\S)#.*"""
)
"""The quoted parts and the comment of a command. Only a nested script and double quotes expand variables."""
_USE = re.compile(rf"\\.|\$\$|\$(?:\{{[#!]?)?({_NAME})")
_ASSIGNMENT = re.compile(rf"""(?<![^\s;&|("])({_NAME})=(?!"?\$\{{?\1\b)""")
"""An assignment, unless it only passes the variable on, as `ENV=${ENV:-production}` does."""
_LOOP = re.compile(rf"\b(?:for\s+({_NAME})|read\s+([\w -]+))")


def find_unset(command: str, shell: str, env: Collection[str]) -> list[str]:
    """Return the variables that a command uses, and that neither it, its shell nor `shell.run` sets."""
    script = _TEXT.sub(lambda part: f" {part['script']} " if part["script"] else part["quoted"] or " ", command)
    known = {"", *INHERITED, *env, *_ASSIGNMENT.findall(script)}
    for names in _LOOP.findall(script):
        known.update(" ".join(names).split())
    is_bash = "bash" in shell or "bash " in command
    unset = []
    for name in dict.fromkeys(_USE.findall(script)):
        is_provided = _PROVIDED.fullmatch(name) or (is_bash and _OF_BASH.fullmatch(name))
        if name not in known and not is_provided:
            unset.append(name)
    return unset

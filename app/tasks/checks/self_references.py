"""Finds the places where a shell script expects to be a file, although its shell gets it as text with `-c`."""

import re
import shlex
from collections.abc import Iterator
from itertools import islice
from typing import Any

from app.arguments import shell_scripts

WARNING = (
    "The shell gets this script as text and not as a file, so {consequence}."
    " Save the script as a file, and run that file."
)

MAX_CHECKED = 100
"""Places in a script that are checked, so that a large one takes little time."""

_EXPANSION = r"\\.|\$\$|\$\(|`|(?P<name>\$(?:\{#?)?(?:0|BASH_ARGV0|ZSH_ARGZERO)|\$(?:\{#?)?BASH_SOURCE\b)"
_IN_QUOTES = re.compile(rf'{_EXPANSION}|"', re.DOTALL)
_IN_DOCUMENT = re.compile(_EXPANSION, re.DOTALL)
_IN_CODE = re.compile(
    rf"""{_EXPANSION}|["()\n]|\$'(?:\\.|[^'\\])*+'?|'[^']*+'?|(?<![^\s;&|(])#[^\n]*"""
    r"""|<<<|<<-?[ \t]*+(?P<quote>['"\\]?)(?P<delimiter>[A-Za-z_][\w-]*+)['"]?"""
    r"|(?<![\w.-])(?P<search>pgrep|pkill)(?=[ \t])",
    re.DOTALL,
)

_ARGUMENTS = re.compile(r"""(?:'[^']*'|"[^"]*"|(?! \d?>| #)[^'"\n;&|<>)`]){1,300}""")
_FULL_MATCH = re.compile(r"-[a-z]*f[a-z]*|--full")
_SKIPS_SHELL = re.compile(r"-[a-z]*[xA][a-z]*|--exact|--ignore-ancestors")
_VARIABLE = re.compile(r"\$\{?(\w+)\}?")


def warnings(argv: object) -> list[str]:
    """Return at most one warning, for the first place where the script of a command refers to itself."""
    for script in shell_scripts.scripts(argv):
        assert isinstance(argv, list)
        for token in islice(_tokens(script), MAX_CHECKED):
            if consequence := _consequence(token, script, argv):
                return [WARNING.format(consequence=consequence)]
    return []


def _consequence(token: re.Match[str], script: str, argv: list[Any]) -> str | None:
    if not token["name"]:
        return f"{token[0]} -f finds the script's own shell" if _finds_own_shell(token, script, argv) else None
    name = token["name"].lstrip("${#")
    if name == "BASH_SOURCE":
        return "BASH_SOURCE does not name the script"
    is_named = argv[-1] != script  # the word after a script becomes its $0
    return None if is_named else f"${name} names the shell and not the script"


def _tokens(script: str) -> Iterator[re.Match[str]]:
    """Yield the expansions of the script's name and the searches for processes, except in comments and literal text."""
    opened: list[str] = []
    documents: list[re.Match[str]] = []
    position = 0
    while token := (_IN_QUOTES if opened[-1:] == ['"'] else _IN_CODE).search(script, position):
        text, position = token[0], token.end()
        if token.lastgroup in {"name", "search"}:
            yield token
        elif token.lastgroup == "delimiter":
            documents.append(token)
        elif text == "\n":
            while documents:
                start = documents.pop(0)
                end = re.compile(rf"^\t*{start['delimiter']}$|\Z", re.MULTILINE).search(script, position)
                assert end is not None
                if not start["quote"]:
                    yield from (each for each in _IN_DOCUMENT.finditer(script, position, end.start()) if each["name"])
                position = end.end()
        elif opened[-1:] == [text]:
            opened.pop()
        elif text in {"$(", "("}:
            opened.append(")")
        elif text in {'"', "`"}:
            opened.append(text)


def _finds_own_shell(search: re.Match[str], script: str, argv: list[Any]) -> bool:
    """Return whether `pgrep` or `pkill` matches the shell's command line, which contains the whole script."""
    arguments = _ARGUMENTS.match(script, search.end())
    if not arguments:
        return False
    is_bash = any(str(word).endswith("bash") for word in argv[:2])
    if is_bash and _is_only_command(script, search.start(), arguments.end()):
        return False
    try:
        words = shlex.split(arguments[0])
    except ValueError:
        return False
    patterns = [word for word in words if not word.startswith("-")]
    if not patterns or not any(map(_FULL_MATCH.fullmatch, words)) or any(map(_SKIPS_SHELL.fullmatch, words)):
        return False
    return _matches_script(patterns[-1], script)


def _matches_script(pattern: str, script: str) -> bool:
    if variable := _VARIABLE.search(pattern):
        return f"{variable[1]}=" in script
    if not re.search(r"[\[\\^$]", pattern):
        return True
    # The pattern is not executed, because it could take any time. `[s]ync` avoids only its own text.
    return re.sub(r"\[(.)\]|\\(.)", r"\1\2", pattern) in script and not re.search(r"[$^]", pattern)


def _is_only_command(script: str, start: int, end: int) -> bool:
    """Return whether a script has nothing but this command. Bash then replaces itself with the program."""
    return not script[end:].strip() and not re.search(r"[;&|\n(`]", re.sub(r"(?m)^#.*", "", script[:start]).strip())

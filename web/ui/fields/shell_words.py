"""Splits a pasted command into the arguments that its program would get from bash, or from cmd on Windows."""

import re

BASH_ADVICE = "Copy the command for bash, as with “Copy as cURL (bash)” in a browser"

_BASH_PART = re.compile(
    r"""(?P<continuation>\\\n)
    |(?P<space>[ \t]+)
    |\\(?P<escaped>.)
    |'(?P<single>[^']*+)'
    |\$'(?P<ansi>(?:\\.|[^'\\])*+)'
    |\$?"(?P<double>(?:\\.|[^"\\])*+)"
    |(?P<plain>(?:[^ \t\n\\'"$|&;<>()]|\$(?!['"(]))++)""",
    re.DOTALL | re.VERBOSE,
)
_IGNORED = re.compile(r"\#[^\n]*+|[12&]?>>?(?:&[12]|[ \t]*+[\w./~-]++)")
"""A comment or a redirection of the output. Neither changes the arguments."""
_END = re.compile(r"[;\\]?(?:\s|\#[^\n]*+)*+")
_EXPANSION = re.compile(r"\$[\w({\[@*#?$!-]\w*|`")
_BRACES = re.compile(r"\{(?=[^{}]*+\})[^{}]*?(?:,|\.\.)")
_ANSI_ESCAPE = re.compile(
    rb"\\(?:([0-7]{1,3})|x([0-9A-Fa-f]{1,2})|(u[0-9A-Fa-f]{1,4}|U[0-9A-Fa-f]{1,8})|c([A-Za-z])|(.))", re.DOTALL
)
_ANSI_LETTERS = dict(zip(b"abeEfnrtv\\'\"?", b"\a\b\x1b\x1b\f\n\r\t\v\\'\"?", strict=True))

_CMD = re.compile(r"""(?:[^'"]|"[^"]*+")*?\s\^["\n]""")
"""A caret that starts an argument or continues a line."""
_CMD_PART = re.compile(r'(?P<quoted>"[^"\n]*+"?)|\^\n?(?P<escaped>.)|(?P<syntax>[&|<>\n])', re.DOTALL)
_CMD_ARGUMENT = re.compile(r'(?P<slashes>\\*+)(?P<quotes>"{1,2})|\\++|.', re.DOTALL)
_CMD_ESCAPED_QUOTE = '^\\^"'


class Refused(ValueError):
    """A command cannot be used. The message names the cause and the fix."""


def split(command: str) -> list[str]:
    """Return the words of one command. Raise Refused if they depend on anything but its text."""
    if _CMD.match(command):
        return _windows_words(_without_carets(command.strip()))
    if re.match(rf"[^']*?{re.escape(_CMD_ESCAPED_QUOTE)}", command):
        raise Refused(f"its carets are for cmd on Windows, but its quotes are not. {BASH_ADVICE}")
    if re.match(r"[^']*?\s`\n", command):
        raise Refused(f"it is for PowerShell. {BASH_ADVICE}")
    try:
        return [_word(parts) for parts in _bash_words(command)]
    except UnicodeError:
        raise Refused("it contains bytes that are not UTF-8. A task can send only text") from None


def _bash_words(command: str) -> list[list[re.Match[str]]]:
    """Return the quoted and unquoted parts of each word."""
    words: list[list[re.Match[str]]] = [[]]
    position = 0
    while position < len(command):
        if not words[-1] and (ignored := _IGNORED.match(command, position)):
            position = ignored.end()
            continue
        part = _BASH_PART.match(command, position)
        if part is None:
            _check_end(command[position:])
            break
        position = part.end()
        if part.lastgroup == "space":
            words.append([])
        elif part.lastgroup != "continuation":
            words[-1].append(part)
    return [parts for parts in words if parts]


def _check_end(rest: str) -> None:
    if _END.fullmatch(rest):
        return
    if rest.startswith("$("):
        raise Refused("only your shell knows the value of $(…). Replace it with its value")
    if rest[0] in "'\"$":
        raise Refused("a quote is not closed. Check that you copied the whole command")
    if rest[0] == "\n":
        raise Refused("it has several lines. Paste one command, and end each line but the last with a backslash")
    raise Refused(f"a shell interprets the {rest[0]} in it. Put the argument in quotes, or remove what follows curl")


def _word(parts: list[re.Match[str]]) -> str:
    unquoted = "".join(part["plain"] or "_" for part in parts)
    if _BRACES.search(unquoted):
        raise Refused("a shell makes several arguments of its braces. Put the argument in single quotes")
    if re.match(r"~(/|$)", unquoted):
        raise Refused("only your shell knows the value of ~. Replace it with its value")
    word = b"".join(map(_content, parts)).decode()
    if "\0" in word:
        raise Refused("it contains a null byte. A task can send only text")
    return word


def _content(part: re.Match[str]) -> bytes:
    kind = str(part.lastgroup)
    text = part[kind]
    if kind == "ansi":
        return _ANSI_ESCAPE.sub(_unescape, text.encode())
    if kind in {"plain", "double"} and (variable := _EXPANSION.search(re.sub(r"(?s)\\.", " ", text))):
        raise Refused(f"only your shell knows the value of {variable[0]}. Replace it with its value")
    if kind == "double":
        text = re.sub(r'\\(?:\n|([$`"\\]))', r"\1", text)
    return text.encode()


def _unescape(escape: re.Match[bytes]) -> bytes:
    """Return the bytes for an escape in `$'…'`."""
    octal, hexadecimal, code_point, control, letter = escape.groups()
    if octal:
        return bytes([int(octal, 8) & 0xFF])
    if hexadecimal:
        return bytes([int(hexadecimal, 16)])
    if code_point:
        return int(code_point[1:], 16).to_bytes(4).decode("utf-32-be").encode()
    if control:
        return bytes([control[0] & 0x1F])
    return bytes([_ANSI_LETTERS[letter[0]]]) if letter[0] in _ANSI_LETTERS else escape[0]


def _without_carets(command: str) -> str:
    """Return the line that cmd passes to a program."""
    # percent-encoded text such as %C3%A9 names no variable
    if variable := re.search(r"%(?![0-9A-Fa-f]{2})[A-Za-z_]\w*%", command):
        raise Refused(f"only your shell knows the value of {variable[0]}. Replace it with its value")

    def replace(part: re.Match[str]) -> str:
        if part["syntax"]:
            raise Refused(f"cmd interprets the {part[0]!r} in it. {BASH_ADVICE}")
        if "^\\^" in (part["quoted"] or ""):
            raise Refused(f"its carets are for cmd on Windows, but its quotes are not. {BASH_ADVICE}")
        return part["quoted"] or part["escaped"]

    return _CMD_PART.sub(replace, command)


def _windows_words(line: str) -> list[str]:
    """Split a line as the C runtime of Windows does, where backslashes are special only before a quote."""
    words: list[list[str]] = [[]]
    is_quoted = False
    for part in _CMD_ARGUMENT.finditer(line):
        if part["quotes"]:
            pairs, is_escaped = divmod(len(part["slashes"]), 2)
            words[-1].append("\\" * pairs + '"' * is_escaped)
            quotes = len(part["quotes"]) - is_escaped
            if quotes == 1:
                is_quoted = not is_quoted
            elif quotes and is_quoted:
                words[-1].append('"')
        elif part[0] in " \t" and not is_quoted:
            words.append([])
        else:
            words[-1].append(part[0])
    if is_quoted:
        raise Refused("a quote is not closed. Check that you copied the whole command")
    return ["".join(parts) for parts in words if parts]

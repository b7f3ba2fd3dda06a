"""The error of a command that is called with unusable input, and the exit codes of all errors."""

import re
import unicodedata

from punctual.errors import Misconfigured, PunctualError, Rejected, Unreachable, by_field


class CliError(PunctualError):
    """An error that ends the command with one line on standard error."""

    exit_code = 1


def exit_code(exc: PunctualError) -> int:
    """Return 2 if no server could be asked, otherwise the exit code of the error."""
    return 2 if isinstance(exc, Unreachable | Misconfigured) else getattr(exc, "exit_code", 1)


def describe(exc: PunctualError) -> str:
    """Return the text of an error, without its summary if the error of a field repeats it."""
    if isinstance(exc, Rejected) and any(problem == exc.message for _, problem in by_field(exc.errors)):
        return str(exc).removeprefix(exc.message).lstrip()
    return str(exc)


def clean_json(text: str) -> str:
    """Escape the control characters that JSON allows but a terminal would interpret. The value stays the same."""
    return re.sub(r"[\x7f-\x9f\u202a-\u202e\u2066-\u2069]", lambda found: f"\\u{ord(found[0]):04x}", text)


def clean(text: str) -> str:
    """Return the text on one line, without control characters that a terminal would interpret."""
    if text.isprintable():  # a log may have 10 MB
        return text
    hidden = {"Cc", "Cf", "Cs", "Zl", "Zp"}
    return "".join(
        ch.encode("unicode_escape").decode() if unicodedata.category(ch) in hidden else ch
        for ch in text.replace("\n", " ")
    )

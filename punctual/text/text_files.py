"""Read text files in UTF-8, with an optional byte order mark and any line ends."""

import re
from contextlib import nullcontext
from pathlib import Path
from typing import BinaryIO

MIB = 1024 * 1024
MAX_BYTES = 256 * MIB
"""Default limit of a file's size. An export of 100,000 ordinary tasks must fit."""


class Unreadable(ValueError):
    """A file cannot be read. The message never quotes the content, which may be a secret."""


def read(source: str | BinaryIO, *, max_bytes: int = MAX_BYTES, errors: str = "strict") -> str:
    """Return the text of a path or a stream. `errors` is that of `bytes.decode`. May raise Unreadable."""
    try:
        with Path(source).open("rb") if isinstance(source, str) else nullcontext(source) as file:
            raw = file.read(max_bytes + 1)
        if len(raw) > max_bytes:
            raise Unreadable(f"it exceeds the limit of {max_bytes // MIB} MiB. Split it")
        text = raw.decode("utf-8-sig", errors)
    except OSError as exc:
        raise Unreadable(exc.strerror or str(exc)) from None
    except UnicodeDecodeError as exc:
        line = exc.object.count(b"\n", 0, exc.start) + 1
        raise Unreadable(f"line {line} is not UTF-8. Save it as UTF-8") from None
    if "\0" in text:
        raise Unreadable("it is binary or UTF-16. Save it as UTF-8")
    text = text.replace("\r\n", "\n")
    # among other line ends, a CR is data, as in a command that removes it, unless it would hide lines in a comment
    ends_lines = "\n" not in text or re.search(r"(?m)^[ \t]*#[^\r\n]*\r", text)
    return text.replace("\r", "\n") if ends_lines else text

"""Read text files as editors and shells save them: with a byte order mark, as UTF-16, with any line ends."""

import codecs
import re
import tempfile
from pathlib import Path
from typing import BinaryIO

MIB = 1024 * 1024
MAX_BYTES = 256 * MIB
"""Default limit of a file's size. An export of 100,000 ordinary tasks must fit."""

MAX_BYTES_IN_MEMORY = 32 * MIB

_MARKS = (  # UTF-32 first, because its mark starts with that of UTF-16
    ((codecs.BOM_UTF32_LE, codecs.BOM_UTF32_BE), "UTF-32"),
    ((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE), "UTF-16"),
)


class Unreadable(ValueError):
    """A file cannot be read. The message never quotes the content, which may be a secret."""


def read(
    source: str | BinaryIO, *, max_bytes: int = MAX_BYTES, has_comments: bool = False, is_lenient: bool = False
) -> str:
    """Return the text of a path or a stream. May raise Unreadable.

    With `has_comments`, lines that start with # may be in Latin-1. No encoding is guessed for other lines, unless
    the caller `is_lenient`, because it needs only the ASCII characters.
    """
    try:
        if isinstance(source, str):
            _check_size(Path(source).stat().st_size, max_bytes)
            with Path(source).open("rb") as file:
                raw = _read_bytes(file, max_bytes)
        else:
            raw = _read_bytes(source, max_bytes)
    except OSError as exc:
        raise Unreadable(exc.strerror or str(exc)) from None
    text = _decode(raw, has_comments=has_comments, is_lenient=is_lenient)
    if "\0" in text:
        raise Unreadable("it is binary, or UTF-16 without a byte order mark. Save it as UTF-8")
    text = text.replace("\r\n", "\n")
    # among other line ends, a CR is data, as in a command that removes it, unless it would hide lines in a comment
    ends_lines = "\n" not in text or (has_comments and re.search(r"(?m)^[ \t]*#[^\r\n]*\r", text))
    return text.replace("\r", "\n") if ends_lines else text


def _read_bytes(file: BinaryIO, max_bytes: int) -> bytes:
    # the size of a pipe is unknown until its end, and refusing it must not fill the memory
    with tempfile.SpooledTemporaryFile(MAX_BYTES_IN_MEMORY) as copy:
        while chunk := file.read(MIB):
            _check_size(copy.tell() + len(chunk), max_bytes)
            copy.write(chunk)
        copy.seek(0)
        return copy.read()


def _check_size(size: int, max_bytes: int) -> None:
    if size > max_bytes:
        raise Unreadable(f"it exceeds the limit of {max_bytes // MIB} MiB. Split it")


def _decode(raw: bytes, *, has_comments: bool, is_lenient: bool) -> str:
    encoding = next((name for marks, name in _MARKS if raw.startswith(marks)), "utf-8-sig")
    try:
        return raw.decode(encoding)
    except UnicodeDecodeError:
        if encoding != "utf-8-sig":
            raise Unreadable(f"it is not valid {encoding}. Save it as UTF-8") from None
    lines = []
    for number, line in enumerate(raw.removeprefix(codecs.BOM_UTF8).splitlines(keepends=True), 1):
        try:
            lines.append(line.decode())
        except UnicodeDecodeError:
            if not is_lenient and not (has_comments and line.lstrip().startswith(b"#")):
                raise Unreadable(f"line {number} is not UTF-8. Save the file as UTF-8") from None
            lines.append(line.decode("cp1252", errors="replace"))
    return "".join(lines)

"""The output of an attempt: the text that its target printed and logged.

Its excerpt has the first 16 KiB and the last 48 KiB, and `app.runs.long_output` has the middle. The excerpt is stored
in a few parts, one row for each. The first parts are kept, and the later ones are reused in turn. So a row is replaced
when there is more output, and never deleted.

The content of a part is text. A mark precedes it wherever the time or the stream changes:
`\\x1e`, seconds since the start of the attempt, space, stream, `\\x1f`. Output contains no such characters.
"""

from collections.abc import Iterator, Sequence
from typing import NamedTuple
from uuid import UUID

from sqlalchemy import text
from sqlalchemy.orm import Session

from app import db, secrets
from app.messages import RunReference
from app.runs import long_output
from app.runs.long_output import Stretch
from punctual.execution.output import NOTE, PROGRESS, REMARK, new_mark

PADDING = "padding"
"""The stream of the bytes that keep the size of a part whose secrets were masked after its position was fixed."""

PRINTED = f"\x1e[^ ]* (?!{REMARK}\x1f|{NOTE}\x1f)"
"""An expression for PostgreSQL that matches a part with more than remarks and notes."""


class Part(NamedTuple):
    """A part of the output of an attempt."""

    reference: RunReference
    number: int
    start: int
    """Position of its first byte in the whole output."""
    content: str

    @property
    def key(self) -> tuple[UUID, int, int]:
        return self.reference.run, self.reference.attempt, self.number


Row = Part | Stretch


def split_by_mark(content: str) -> Iterator[tuple[float, str, str]]:
    """Yield the seconds, the stream and the text after each mark."""
    for piece in content.split("\x1e")[1:]:
        label, _, text = piece.partition("\x1f")
        seconds, _, stream = label.partition(" ")
        yield float(seconds), stream, text


def mask(number: int, content: str) -> str:
    """Mask the secrets in a part from a connected app. A shorter part would look as if output had been left out."""
    masked = secrets.mask(content)
    missing = len(content.encode(errors="replace")) - len(masked.encode(errors="replace"))
    if missing <= 0 or number == PROGRESS:
        return masked
    return masked + new_mark(0, PADDING) + " " * missing


def store(session: Session, rows: Sequence[Row]) -> None:
    """Insert these rows, or replace their earlier content."""
    long_output.store(session, [row for row in rows if isinstance(row, Stretch)])
    parts = [row for row in rows if isinstance(row, Part)]
    references = [part.reference for part in parts]
    parameters: dict[str, Sequence[UUID | object]] = {
        "runs": [reference.run for reference in references],
        "slots": [reference.slot for reference in references],
        "attempts": [reference.attempt for reference in references],
        "parts": [part.number for part in parts],
        "starts": [part.start for part in parts],
        "contents": [part.content for part in parts],
    }
    db.execute(session, _STORE, parameters)


_STORE = text("""
    INSERT INTO output (run_id, scheduled_for, attempt, part, start, content)
    SELECT * FROM unnest(
        CAST(:runs AS uuid[]), CAST(:slots AS timestamptz[]), CAST(:attempts AS smallint[]),
        CAST(:parts AS smallint[]), CAST(:starts AS bigint[]), CAST(:contents AS text[])
    )
    ON CONFLICT (run_id, scheduled_for, attempt, part)
    DO UPDATE SET start = excluded.start, content = excluded.content
""")

"""The entries of a list of days: its lines, or the rows of its table."""

import re
from collections.abc import Sequence
from typing import NamedTuple

from app.schedules.day_lists.found_days import quoted
from app.schedules.day_lists.written_dates import Written

NO_DATE = "Lines without a date such as 2027-12-24 were left out"

_COMMENT = re.compile(r"(?:^| )(?:#|//)")


class Entry(NamedTuple):
    """The text of a line or row that should contain its days."""

    line: int
    text: str
    dates: Sequence[Written] = ()
    label: str = ""
    """The name and the notes in other cells of a row."""
    comment: str = ""
    ends_before: bool = False
    """Whether a range ends at the midnight before its last date, as in the exports of Outlook."""

    def __str__(self) -> str:
        """Return its place for a message."""
        return f"line {self.line} {quoted(f'{self.text} {self.label}')}"


def split_comment(line: str) -> tuple[str, str]:
    text, *comment = _COMMENT.split(line, maxsplit=1)
    return text.strip(), "".join(comment)

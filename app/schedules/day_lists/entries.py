"""The entries of a list of days: its lines, or the rows of its table."""

import re
from typing import NamedTuple

from app import errors
from app.schedules.day_lists.found_days import quoted

NO_DATE = "this is no whole date. Write 2027-12-24, or *-12-24 for every year. Put # before a title or a note"

_COMMENT = re.compile(r"(?:^| )(?:#|//)")


class Entry(NamedTuple):
    """The text of a line or row that should contain its days."""

    line: int
    text: str
    label: str = ""
    """The name in other cells of a row."""
    comment: str = ""
    ends_before: bool = False
    """Whether a range ends at the midnight before its last date, as in the exports of Outlook."""
    is_only_line: bool = False

    def refusal(self, reason: object) -> errors.Invalid:
        place = "" if self.is_only_line else f"Line {self.line} "
        return errors.Invalid(f"{place}{quoted(f'{self.text} {self.label}')}: {reason}.")


def split_comment(line: str) -> tuple[str, str]:
    text, *comment = _COMMENT.split(line, maxsplit=1)
    return text.strip(), "".join(comment)

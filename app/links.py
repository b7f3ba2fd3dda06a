"""The web addresses in a text that people wrote, such as the link to a runbook in a task's description. Pure."""

import re
from collections.abc import Iterator
from typing import NamedTuple

MAX_ADDED = 3
"""Number of links that a shortened text keeps from its remainder."""

# A bracket belongs to a link only as one of a pair, because people put links into brackets.
_LETTER = r"""[^\s<>"`()\[\]“”«»]"""
_LINK = re.compile(rf"https?://(?:{_LETTER}|\({_LETTER}*+\)|\[{_LETTER}*+\])++", re.IGNORECASE)

_PUNCTUATION = ".,;:!?'*。、"


class Part(NamedTuple):
    text: str
    is_link: bool


def split(text: str) -> Iterator[Part]:
    """Yield the links of a text, and the words between them."""
    position = 0
    for match in _LINK.finditer(text):
        link = match[0].rstrip(_PUNCTUATION)
        yield Part(text[position : match.start()], is_link=False)
        yield Part(link, is_link=True)
        position = match.start() + len(link)
    yield Part(text[position:], is_link=False)


def shorten(text: str, length: int) -> str:
    """Cut the words of a text after `length` characters. Links stay whole, and the first ones after the cut stay."""
    kept = ""
    parts = split(text)
    for part in parts:
        if part.is_link or not part.text or len(kept) + len(part.text) <= length:
            kept += part.text
        else:
            words = part.text[: max(length - len(kept), 0)].rstrip()
            later = [each.text for each in parts if each.is_link]
            return " ".join([kept + words, "…", *later[:MAX_ADDED]])
    return kept

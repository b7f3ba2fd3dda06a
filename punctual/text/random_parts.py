"""Tells random texts, such as keys and IDs, from words, and finds them in URLs."""

import re
from collections.abc import Iterator

MIN_LENGTH = 8
"""A shorter text does not count as random."""

_WORD = re.compile(r"[A-Z]{0,5}+[a-z]{0,19}+(?>(?:[A-Z][a-z]{2,15}+)*)[A-Z]{0,15}+\d{0,4}|\d{1,8}|v\d[a-z]++\d?|.{0,4}")
"""A word, also in camel case or with a year, a number, or a version such as `v1beta1`."""

_HEX = re.compile(r"(?=.*\d)(?=.*[a-f])[\da-f]{8,}", re.IGNORECASE)
_WEB_ADDRESS = re.compile(
    r"""(?:https?://[^\s/?"'<>]*+|with url: """
    r"""|(?<![^\s"'])(?:localhost|[a-z\d-]++(?>(?:\.[a-z\d-]++)+))(?::\d++)?(?=/))"""
    r"""(?P<rest>[^\s"'<>|`]*+)"""
)
"""A web address, also as curl accepts it without a scheme, and as `requests` quotes it without a host."""

_PART = re.compile(r"\{\{[^{}]*+\}\}|\$\{?\w++|%[\da-fA-F]{2}|(?P<part>[\w+~-]++)")
"""A part of a URL. Placeholders, variables and escapes only separate parts."""


def is_random(text: str) -> bool:
    if len(text) < MIN_LENGTH or not text.isascii():
        return False
    return any(_HEX.fullmatch(word) or not _WORD.fullmatch(word) for word in re.split(r"[\W_]", text))


def find_parts(text: str) -> Iterator[tuple[re.Match[str], Iterator[re.Match[str]]]]:
    """Yield each web address of a text, with the random parts of its path and query."""
    if not any(word in text for word in ("://", "url", "wget")):
        return
    for url in _WEB_ADDRESS.finditer(text):
        parts = _PART.finditer(text, *url.span("rest"))
        yield url, (part for part in parts if part["part"] and is_random(part[0]))

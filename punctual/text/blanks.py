"""Recognise blank values, which usually come from a variable that is not set."""

import unicodedata

RULE = "Must not be empty or blank."

_INVISIBLE = frozenset({"Cc", "Cf", "Zl", "Zp", "Zs"})
"""The Unicode categories of spaces, line breaks, control characters and characters without width."""


def is_blank(text: str) -> bool:
    """Return whether a text has no visible character."""
    return all(unicodedata.category(character) in _INVISIBLE for character in text)


def has_blank_key(label: str) -> bool:
    """Return whether the key of `key:value` is blank. The value of a label may be empty."""
    return is_blank(label.partition(":")[0])

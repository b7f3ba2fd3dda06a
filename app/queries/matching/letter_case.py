"""Matches text in any case and script. PostgreSQL's own rules depend on the locale, and know only ASCII in `C`."""

import itertools
import re
from collections import defaultdict
from collections.abc import Sequence
from functools import cache

from sqlalchemy import ARRAY, ColumnElement, SQLColumnExpression, Text, all_, func, literal

SPECIAL_FORMS = {"i": "iİı", "ß": "ßẞ"}  # noqa: RUF001 - Turkish
"""Turkish pairs the letters with and without a dot differently from other languages, so all count as one letter."""

LAST_CASED = 0x1E943
"""The highest code point that has a case."""

MAX_SHARP_S = 3
"""With more places for `ß` in a word, it is found only as typed, and with `ss` or `ß` in all of them."""

# No word begins with ß. Not expecting it there keeps `ssh` long enough for the index.
_SHARP_S = re.compile(r"(ß|(?<=[^\W\d_])ss(?!s)|(?<=[^\W\d_])sss)")


def contains(text: SQLColumnExpression[str], words: Sequence[str]) -> ColumnElement[bool]:
    """Return the condition that a text contains all words."""
    plain_text = text.collate("C")
    by_word = [spellings(word) for word in words]
    if all(forms(letter).isascii() for word in by_word for spelling in word for letter in spelling):
        patterns = ["%" + re.sub(r"[%_\\]", r"\\\g<0>", word.lower()) + "%" for word in words]
        return func.lower(plain_text).like(all_(literal(patterns, ARRAY(Text))))  # faster than the expressions
    expressions = ["|".join("".join(map(_expression, spelling)) for spelling in word) for word in by_word]
    return plain_text.bool_op("~*")(all_(literal(expressions, ARRAY(Text))))


def spellings(word: str) -> list[str]:
    """Return a word with `ß` and with `ss`, which have the same capitals. Its ASCII letters are in lower case."""
    typed = re.sub(r"[A-Z]", lambda letter: letter[0].lower(), word).replace("ẞ", "ß")
    parts = _SHARP_S.split(typed)
    choices = [[part] for part in parts]
    for index in range(1, len(parts), 2):
        choices[index] = ["sss", "ßs"] if parts[index] == "sss" else ["ss", "ß"]
    if len(parts) // 2 > MAX_SHARP_S:
        return sorted({typed, *("".join(choice[end] for choice in choices) for end in (0, -1))})
    return ["".join(chosen) for chosen in itertools.product(*choices)]


def forms(letter: str) -> str:
    """Return a letter of `spellings` in all its cases, except for the capitals of ASCII."""
    for special in SPECIAL_FORMS.values():
        if letter in special:
            return special
    if letter.isascii():
        return letter
    return _forms_by_folded().get(letter.casefold(), letter)


@cache
def _forms_by_folded() -> dict[str, str]:
    found: dict[str, str] = defaultdict(str)
    for letter in map(chr, range(0x80, LAST_CASED + 1)):
        if letter.lower() != letter or letter.upper() != letter:
            found[letter.casefold()] += letter
    return dict(found)


def _expression(letter: str) -> str:
    """Return a regular expression in ASCII, because a database that is not in UTF-8 would reject some of the forms."""
    escapes = "".join(f"\\U{ord(form):08x}" for form in forms(letter))
    if letter.isascii():
        return f"[{escapes}]"
    return f"(?:{letter}|[{escapes}])"  # in other encodings, the escapes are other characters

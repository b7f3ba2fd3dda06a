"""The part of a run's output that a notification shows. Pure."""

import re

from punctual.text import masks

MAX_LENGTH = 20_000
"""Characters of the output in a mail or a webhook."""

CHAT_LENGTHS = (3_000, 1_200, 300)
"""Characters of the output in a channel. Each service gets the longest version that it accepts."""

GAP = "\n… part of the output is left out …\n"

_COUNTED = re.compile(
    r"(?i:(?:ord|ation)?(?:s|[_.-]?(?:count|total|errors|failures|resets|usage|limit))|(?:at)?ed)(?![a-z])"
)
"""The endings that turn the name of a secret into that of a figure, as in `tokens` and `token_count`."""

_UNIT = r"[kmb]?(?:/(?:s|sec|min|h|day|\d{1,12}))?|[\u4e00-\u9fff]{1,2}"
_FIGURE = re.compile(rf"\W?(?:\d{{1,12}}(?:[,.]\d{{1,17}}){{0,4}}(?:{_UNIT})|true|false)\W*+", re.IGNORECASE)
_NEXT_FIELD = re.compile(r"(?<=[,;|\uff0c\u3001])(?=[\w.-]++=)")

_PLAIN_SCHEME = re.compile(r"\b(?:basi|diges)(?=[ct][^\S\n]*+(?:\n|[^\W\x00-\x7f]|\d++(?![\w+/=])))", re.IGNORECASE)
"""`Basic` or `Digest` without its last letter, if a line break, another alphabet or a number follows."""

_GUARD = "\x1f"
"""Keeps the rules of `masks` from matching at its position. It counts as a space, and no output contains it."""

_UNSAFE = re.compile(r"[\x00-\x08\x0b-\x1f\x7f-\x9f\u202d\u202e]")
"""Control characters, and the two overrides that reverse the letters of any alphabet to disguise a text."""


def without_secrets(output: str) -> str:
    """Mask secrets as in an alert, but keep the figures of a report, such as `tokens=1234` and `Basic 12345`."""
    text = masks.PAIR.sub(_guard_figures, masks.without_passwords(output))
    # the other pairs first, because a guard in a value, as in `password=Basic2024`, would end its mask there
    text = masks.PAIR.sub(lambda pair: masks.without_secrets(pair[0]), text)
    text = _PLAIN_SCHEME.sub(_guard_word, text)
    return masks.without_secrets(text).replace(_GUARD, "")


def _guard_word(word: re.Match[str]) -> str:
    """Guard a match of _PLAIN_SCHEME, unless it follows a name such as `Authorization`."""
    label = masks.LABEL.search(word.string[max(0, word.start() - masks.MAX_LABEL_LENGTH) : word.start()])
    return word[0] if label and masks.SECRET.search(label[1]) else word[0] + _GUARD


def _guard_figures(pair: re.Match[str]) -> str:
    """Guard a pair that begins with a figure. It may have further fields, as in `tokens=12,errors=0,key=abc`."""
    fields = _NEXT_FIELD.split(pair[0][len(pair[1]) :])
    if not _is_figure(pair[1] + fields[0]):
        return pair[0]
    for index, field in enumerate(fields[1:], 1):
        if not _is_figure(field) and (masks.SECRET.search(field) or masks.without_secrets(field) != field):
            fields[index:] = [f"{field.partition('=')[0]}={masks.MASK}"]
            break
    return pair[1] + _GUARD + "".join(fields)


def _is_figure(field: str) -> bool:
    name, _, value = field.partition("=")
    if name.lower().endswith("credentials"):  # the plural usually means one secret
        return False
    endings = [_COUNTED.match(name, word.end()) for word in masks.SECRET.finditer(name)]
    return bool(endings and all(endings) and _FIGURE.fullmatch(value))


def cut(output: str, length: int) -> str:
    """Leave out the middle of a long output. Most of the rest is its end, where programs print errors and totals."""
    if len(output) <= length:
        return output
    start, end = output[: length // 4], output[-(length * 3 // 4 - len(GAP)) :]
    # drop the broken lines, unless nothing else is left
    return (start.rpartition("\n")[0] or start) + GAP + (end.partition("\n")[2] or end)


def lines(output: str) -> list[str]:
    """Return the lines as printed. Joiners and marks of direction stay, because many languages need them."""
    return _UNSAFE.sub(" ", output).removesuffix("\n").split("\n")

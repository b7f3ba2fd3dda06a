"""The part of a run's output that a notification shows. Pure."""

import re

MAX_LENGTH = 20_000
"""Characters of the output in a mail or a webhook."""

CHAT_LENGTHS = (3_000, 1_200, 300)
"""Characters of the output in a channel. Each service gets the longest version that it accepts."""

GAP = "\n… part of the output is left out …\n"

_UNSAFE = re.compile(r"[\x00-\x08\x0b-\x1f\x7f-\x9f\u202d\u202e]")
"""Control characters, and the two overrides that reverse the letters of any alphabet to disguise a text."""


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

"""Masks in the fields of tasks. The rule for secrets is in `punctual.text.masks`, which the command line shares."""

import json
import re
from collections import Counter
from collections.abc import Iterator, Mapping
from itertools import count
from typing import Any
from urllib.parse import urlsplit

from punctual.text.masks import MASK, SECRET, mask, mask_text

__all__ = ["MASK", "SECRET", "mask", "mask_text"]

Masks = Counter[str]
"""The number of masks by the word before them, such as `token=`."""

MASKED_MESSAGE = f"{MASK} hides a secret. Replace it with the actual value."

FIELDS = ("args", "kwargs", "message_headers")
"""The fields of a task that may contain secrets, apart from the webhook in `notify`."""

MAX_BRIEF = 300
"""Characters of an error message in a log or on a terminal."""

MASKED_JSON_KEY = re.compile(r'"([^"]*+)"\s*+:\s*+"\*\*\*"')

_STAND_IN = "standIn4aMask"
_INNER_MASK = re.compile(r"(?<!\*)\*\*\*(?![\w*])(?:(?<=/\*\*\*)|(?!/))")
"""Asterisks that do not continue as a word, or as an expression such as `s/token=.*/token=***/`."""

_WORD_BEFORE = re.compile(rf"(?<!\w)(\w{{0,40}}?\W{{0,8}}){_STAND_IN}(\d++)x")


def brief(message: str) -> str:
    """Return the beginning of an error message as one line. Secrets are masked before the cut."""
    line = " ".join(mask_text(message).split())
    if len(line) > MAX_BRIEF:
        return f"{line[:MAX_BRIEF]}…"
    return line


def hidden_parts(real: str, shown: str) -> list[str]:
    """Return the parts of a text that its masks hide."""
    first, *others = shown.split(MASK)
    rest = real.removeprefix(first).removesuffix(others[-1])
    parts = []
    for piece in others[:-1]:
        part, _, rest = rest.partition(piece or MASK)
        parts.append(part)
    return [*parts, rest]


def mask_fields(fields: Mapping[str, Any]) -> dict[str, Any]:
    """Return the fields of a task, or of a change to it, with masked arguments, headers and webhook."""
    shown = {name: mask(value) if name in FIELDS else value for name, value in fields.items()}
    if webhook := (fields.get("notify") or {}).get("webhook"):
        address = urlsplit(webhook)
        host = f"[{address.hostname}]" if "[" in address.netloc else address.hostname
        shown["notify"] = {**fields["notify"], "webhook": f"{address.scheme}://{host}/{MASK}"}
    return shown


def contains_mask(value: Any, name: str = "") -> bool:
    """Return whether a client sent a mask back in place of a whole secret, at any depth."""
    if isinstance(value, Mapping):
        return any(contains_mask(inner, str(key)) for key, inner in value.items())
    if isinstance(value, list):
        return any(contains_mask(inner) for inner in value)
    if name == "body" and isinstance(value, str):  # after an edit, it may no longer be JSON
        return any(SECRET.search(key) for key in MASKED_JSON_KEY.findall(value))
    return bool(value == MASK and (SECRET.search(name) or mask(_STAND_IN, name) == MASK))


def inner_masks(value: Any) -> Masks:
    """Count the masks at which `mask` would hide a secret inside of a text or command line, such as `token=***`."""
    if MASK not in str(value):
        return Counter()
    filled = _fill(value, "", count())
    visible = set(re.findall(rf"{_STAND_IN}(\d++)x", json.dumps(mask(filled))))
    return Counter(word for word, number in _WORD_BEFORE.findall(json.dumps(filled)) if number not in visible)


def _fill(value: Any, name: str, numbers: Iterator[int]) -> Any:
    """Put a numbered secret in the place of each inner mask, and leave out the values that are masked as a whole."""
    if name and mask(value, name) == MASK:
        return None
    if isinstance(value, Mapping):
        return {key: _fill(inner, str(key), numbers) for key, inner in value.items()}
    if isinstance(value, list | tuple):
        return [_fill(inner, "", numbers) for inner in value]
    if isinstance(value, str):
        return _INNER_MASK.sub(lambda _: f"{_STAND_IN}{next(numbers)}x", value)
    return value


def contains_inner_mask(value: Any) -> bool:
    return bool(inner_masks(value))


def loses_secret(sent: Any, stored: Any) -> bool:
    """Return whether a mask would take the place of a secret inside of a stored text or command line."""
    return bool(inner_masks(sent) - inner_masks(stored)) and bool(added_masks(stored))


def added_masks(value: Any) -> Masks:
    """Count the inner masks with which a value is shown, but which it does not contain."""
    return inner_masks(mask(value)) - inner_masks(value)

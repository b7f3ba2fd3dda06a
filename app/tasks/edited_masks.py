"""Puts the secrets back into a masked URL or command whose other parts a user has edited."""

import json
import re
from collections.abc import Mapping
from typing import Any

from app import redaction
from app.redaction import MASK

_LABEL = re.compile(r"\w*\W*\Z")
"""The word before a mask, such as `token=`."""

MAX_LABEL = 64


def fill(sent: Any, stored: Any) -> Any:
    """Return a value with the stored secrets, if it still has all their masks, in order and after the same words."""
    if isinstance(sent, Mapping) and isinstance(stored, Mapping):
        return {key: fill(inner, stored.get(key)) for key, inner in sent.items()}
    edited, shown = (json.dumps(value).split(MASK) for value in (sent, redaction.mask(stored)))
    if len(shown) == 1 or _labels(edited) != _labels(shown):
        return sent
    rest = json.dumps(stored).removeprefix(shown[0]).removesuffix(shown[-1])
    secrets = []
    for piece in shown[1:-1]:
        secret, _, rest = rest.partition(piece or MASK)
        secrets.append(secret)
    try:
        filled = json.loads("".join(map(str.__add__, edited, [*secrets, rest, ""])))
    except ValueError:  # a mask stood for a number or an object
        return sent
    return filled if redaction.mask(filled) == redaction.mask(sent) else sent


def _labels(pieces: list[str]) -> list[list[str]]:
    return [_LABEL.findall(piece[-MAX_LABEL:]) for piece in pieces[:-1]]

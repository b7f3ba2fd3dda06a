"""Puts the secrets back into a masked URL or command whose other parts a user has edited."""

import json
import re
from collections.abc import Mapping
from typing import Any

from app import redaction
from app.redaction import MASK

_LABEL = re.compile(r"\w*\W*\Z")
"""The word before a mask, such as `token=`."""

_HOST = re.compile(r"""://[^\s/?#"']*+""")

MAX_LABEL = 64
"""Characters before a mask that are searched for that word."""


def fill(sent: Any, stored: Any) -> Any:
    """Return a value with the stored secrets, if it still has all their masks, in order and after the same words."""
    if isinstance(sent, Mapping) and isinstance(stored, Mapping):
        return {key: fill(inner, stored.get(key)) for key, inner in sent.items()}
    edited, shown = (json.dumps(value).split(MASK) for value in (sent, redaction.mask(stored)))
    if len(shown) == 1 or not _has_same_places(edited, shown):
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


def _has_same_places(edited: list[str], shown: list[str]) -> bool:
    """Return whether each secret is still meant for the same place. The lists have the texts around the masks."""
    labels = [[_LABEL.findall(piece[-MAX_LABEL:])[0] for piece in pieces[:-1]] for pieces in (edited, shown)]
    if labels[0] != labels[1] or _HOST.findall(MASK.join(edited)) != _HOST.findall(MASK.join(shown)):
        return False
    is_ambiguous = len(set(labels[1])) < len(labels[1])  # two commands may have changed places
    return not is_ambiguous or edited[:-1] == shown[:-1]

"""Puts the secrets back into a masked URL or command whose other parts a user has edited."""

import json
import re
from collections.abc import Mapping
from typing import Any

from app import redaction
from app.redaction import MASK

_LAST_WORD = re.compile(r"\W*+\w*+")
"""The word before a mask, such as `token=`, in a reversed text."""

_AUTHORITIES = re.compile(r"""://[^\s/?#"']*+""")


def fill(sent: Any, stored: Any) -> Any:
    """Return a value with the stored secrets, if it still has all their masks, in order and after the same words."""
    if isinstance(sent, Mapping) and isinstance(stored, Mapping):
        return {key: fill(inner, stored.get(key)) for key, inner in sent.items()}
    masked = json.dumps(redaction.mask(stored))
    edited = json.dumps(sent).split(MASK)
    if MASK not in masked or not _has_same_places(edited, masked.split(MASK)):
        return sent
    secrets = redaction.hidden_parts(json.dumps(stored), masked)
    try:
        filled = json.loads("".join(map(str.__add__, edited, [*secrets, ""])))
    except ValueError:  # a mask stood for a number or an object
        return sent
    return filled if redaction.mask(filled) == redaction.mask(sent) else sent


def _has_same_places(edited: list[str], shown: list[str]) -> bool:
    """Return whether each secret is still meant for the same place. The lists have the texts around the masks."""
    labels = [[_LAST_WORD.findall(piece[::-1])[0] for piece in pieces[:-1]] for pieces in (edited, shown)]
    if labels[0] != labels[1] or _AUTHORITIES.findall(MASK.join(edited)) != _AUTHORITIES.findall(MASK.join(shown)):
        return False
    is_ambiguous = len(set(labels[1])) < len(labels[1])  # two commands may have changed places
    return not is_ambiguous or edited[:-1] == shown[:-1]

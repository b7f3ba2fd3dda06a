"""Separates a user's edits from other changes that were saved since the form was opened.

The form carries a hash of each value that it showed, in its hidden field `shown`.
"""

import hashlib
import json
from collections.abc import Iterable, Mapping
from typing import Any
from urllib.parse import parse_qsl, urlencode

from app import errors

Values = Mapping[str, Any]


class Overwrites(errors.PreconditionFailed):
    """Somebody else has changed fields that the user has edited too."""

    def __init__(self, names: list[str], shown: str) -> None:
        super().__init__()
        self.names = names
        self.shown = shown
        """The hidden field with which the form may overwrite them."""

    def sentence(self, noun: str, labels: Iterable[str]) -> str:
        return (
            f"Somebody else has changed this {noun}. This form shows your version."
            f" Saving it overwrites: {', '.join(labels)}."
        )


def shown(values: Values) -> str:
    """Return the hidden field of a form that shows these values."""
    return urlencode(_hashes(values))


def edited(shown_text: str, typed: Values, current: Values) -> list[str]:
    """Return the names of the values that saving must change. Raise Overwrites."""
    before, mine, theirs = dict(parse_qsl(shown_text)), _hashes(typed), _hashes(current)
    names = [name for name in theirs if mine[name] not in {before.get(name), theirs[name]}]
    if conflicts := [name for name in names if theirs[name] != before.get(name)]:
        raise Overwrites(conflicts, urlencode(theirs | before | {name: theirs[name] for name in conflicts}))
    return names


def _hashes(values: Values) -> dict[str, str]:
    texts = {name: json.dumps(value, sort_keys=True) for name, value in values.items()}
    return {name: hashlib.sha256(text.encode()).hexdigest()[:12] for name, text in texts.items()}

"""Masks everything that looks secret, for viewers, exports, diffs, alerts, logs and names alike.

The values of the secrets that Punctual stores are known, and `app.secrets` masks them.
"""

import re
from collections.abc import Iterable, Mapping, Sequence
from typing import Any

from punctual.text import random_parts, secret_names, secret_spans
from punctual.text.secret_names import SECRET
from punctual.text.secret_spans import Span

__all__ = ["MASK", "SECRET", "mask", "mask_text", "without_random_parts"]

MASK = "***"

REFERENCE = re.compile(r"((Bearer|Basic|Token) )?\{\{secret\.\w+\}\}")
"""The value of an argument that names a secret of the server instead of containing it. It stays visible."""

_SPECIAL = re.compile(r"""[\s;&|<>'"`\\$]""")
"""The characters that a shell would interpret. In a list of arguments, they are a part of their word."""


def mask(value: Any, name: str = "") -> Any:
    """Mask the secrets in a value of JSON, at any depth. `name` is the name of `value` itself."""
    if name and _is_secret(name, value):
        return MASK
    if isinstance(value, str):
        return mask_text(value)
    if isinstance(value, Mapping):
        return {key: mask(inner, str(key)) for key, inner in value.items()}
    if isinstance(value, list | tuple):
        return type(value)([mask(inner) for inner in _mask_words(value)])
    return value


def mask_text(text: str) -> str:
    return _replace(text, secret_spans.find(text))


def without_random_parts(text: str) -> str:
    """Also mask each random part of a URL, for a name or a summary. Nothing tells such a key from an ID."""
    text = mask_text(text)
    return _replace(text, [Span(*part.span()) for _, parts in random_parts.find_parts(text) for part in parts])


def _is_secret(name: str, value: Any) -> bool:
    if value in (None, "", False, True) or (isinstance(value, str) and REFERENCE.fullmatch(value)):
        return False
    if isinstance(value, Mapping | list | tuple):
        return secret_names.is_secret_name(name)
    return secret_names.is_secret(name, str(value)[: secret_spans.MAX_JUDGED])


def _mask_words(items: Sequence[Any]) -> Sequence[Any]:
    """Mask the secrets that only the words before them reveal, as in `["mysql", "-pSECRET"]` or `["--token", "a"]`."""
    if not any(isinstance(item, str) and item.startswith("-") for item in items):
        return items
    words = [_as_word(item) for item in items]
    spans = secret_spans.find(" ".join(words))[::-1]
    shown, start = [], 0
    for item, word in zip(items, words, strict=True):
        own = []
        while spans and spans[-1].start < start + len(word):
            span = spans.pop()
            own.append(Span(span.start - start, span.end - start))
        shown.append(_replace(item, own) if own and isinstance(item, str) else item)
        start += len(word) + 1
    return shown


def _as_word(item: Any) -> str:
    """Return an item as one word of a command, with the same length."""
    if not isinstance(item, str) or not item:
        return "…"
    if item.startswith("-") or not _SPECIAL.search(item) or REFERENCE.fullmatch(item):
        return _SPECIAL.sub("_", item) if item.startswith("-") else item.replace(" ", "\t")
    # a script or a URL is searched by itself, so only its role as the value of an option counts here
    return re.sub(r"[^:]", "x", item.replace("://", "xxx"))


def _replace(text: str, spans: Iterable[Span]) -> str:
    pieces = []
    copied = 0
    for start, end, quote in spans:
        if start >= copied:
            pieces += [text[copied:start], quote, MASK, quote]
        copied = max(copied, end)
    return "".join(pieces) + text[copied:]

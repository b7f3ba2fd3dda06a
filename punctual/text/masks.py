"""Masks everything that looks secret, for viewers, exports, diffs, alerts, logs and names alike.

The values of the secrets that Punctual stores are known, and `app.secrets` masks them.
"""

import re
from collections.abc import Iterable, Mapping, Sequence
from itertools import pairwise
from typing import Any

from punctual.text import harmless_values, random_parts, secret_names, secret_spans
from punctual.text.named_secrets import Span
from punctual.text.secret_names import SECRET

__all__ = ["MASK", "SECRET", "mask", "mask_text", "without_random_parts"]

MASK = "***"

REFERENCE = re.compile(r"((Bearer|Basic|Token) )?\{\{secret\.\w+\}\}")
"""The value of an argument that names a secret of the server instead of containing it. It stays visible."""

_SPECIAL = re.compile(r"""[\s;&|<>'"`\\$(\[]""")
"""The characters that a shell would interpret. In a list of arguments, they are a part of their word."""

_NAMED = re.compile(r"[\w.-]++(?:=(?=\S*+\Z)|: ?(?!//))")
"""The start of an argument that is a variable or a header."""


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


def mask_text(text: str, *, keeps_users: bool = False) -> str:
    """Mask the secrets in a text. `keeps_users` is for names, which may differ only in the user of a URL."""
    return _replace(text, secret_spans.find(text, keeps_users=keeps_users))


def without_random_parts(text: str) -> str:
    """Also mask each random part of a URL, for a name or a summary. Nothing tells such a key from an ID."""
    text = mask_text(text, keeps_users=True)
    return _replace(text, [Span(*part.span()) for _, parts in random_parts.find_parts(text) for part in parts])


def _is_secret(name: str, value: Any) -> bool:
    if value in (None, "", False, True) or (isinstance(value, str) and REFERENCE.fullmatch(value)):
        return False
    if isinstance(value, Mapping | list | tuple):
        return SECRET.search(name) is not None
    return secret_names.is_secret(name, str(value)[: harmless_values.MAX_JUDGED])


def _mask_words(items: Sequence[Any]) -> Sequence[Any]:
    """Mask the secrets that only the words before them reveal, as in `["mysql", "-pSECRET"]` or `["--token", "a"]`."""
    if not any(isinstance(item, str) and item.startswith("-") for item in items):
        return items
    words = [_as_word(item, previous) for previous, item in pairwise(["", *items])]
    spans = secret_spans.find(" ".join(words))[::-1]
    shown, start = [], 0
    for item, word in zip(items, words, strict=True):
        own = []
        while spans and spans[-1].start < start + len(word):
            span = spans.pop()
            own.append(Span(span.start - start, span.end - start))
        shown.append(_replace(str(item), own) if own else item)
        start += len(word) + 1
    return shown


def _as_word(item: Any, previous: Any) -> str:
    """Return an item as one word of a command, with the same length."""
    if type(item) not in {str, int} or item == "":
        return "…"
    word = str(item)
    named = _NAMED.match(word)
    if word.startswith("-") or not _SPECIAL.search(word):
        return _SPECIAL.sub("_", word)
    if REFERENCE.fullmatch(word.removeprefix(named[0] if named else "")):
        return "*" * len(word)
    if named and (named[0].endswith("=") or previous in ("-H", "--header")):
        return named[0] + _SPECIAL.sub("_", word[named.end() :])
    # a script or a URL is searched by itself, so only its role as the value of an option counts here
    return re.sub(r"[^:]", "x", word.replace("://", "xxx"))


def _replace(text: str, spans: Iterable[Span]) -> str:
    pieces: list[str] = []
    first = copied = 0
    for start, end, quote in spans:
        if start > copied or not pieces:  # adjacent secrets share a mask
            pieces += [text[copied:start], quote, MASK, quote]
            first = start
        elif first < start < copied:  # the content of a secret must not extend its mask
            continue
        copied = max(copied, end)
    return "".join(pieces) + text[copied:]

"""Decides whether the value of an argument, a header, a variable, an option or a URL's parameter looks secret."""

import re
from functools import lru_cache

from punctual.text import random_parts

SECRET = re.compile(
    r"passw|pwd|passphrase|secret|token|credential|cookie|signature|session.?id|authoriz|authentic|x-auth"
    r"|(?:private|api|access|account|auth|encryption|signing|master|license).?key|-key$|^key$"
    r"|(?:^|[_.-]|^ssh|^db|^pg)(?:pass|pw|auth|sig)$",
    re.IGNORECASE,
)
"""The names of secrets. A header such as `Ocp-Apim-Subscription-Key` is one, but an argument `cache_key` is not."""

KEYWORDS = ("pass", "pw", "secret", "sig", "session", "token", "credential", "cookie", "auth", "key", "?code", "&code")
"""Each name of a secret contains one of these. They are far quicker to search for than an expression."""

_ENDING = re.compile(
    r"(?:passw(?:or)?d|passphrase|(?:secret|token)(?:-string|-value)?|credentials?|cookie|authorization|[a-z]key|(?:api|secret|access).key"
    r"|[_.-](?:pass|pwd?|key|auth|bearer))$",
    re.IGNORECASE,
)
_REFERENCE = re.compile(
    r"^-*(?:no|skip|ask)-|(?i:^www-|tokenizer)"
    r"|(?:[_.-]|(?<=[a-z])(?=[A-Z]))(?i:file|path|dir|fd|stdin|name|type|jar|command|days|ttl|length)$"
)
"""A name that only refers to a secret, such as `--password-file`."""

_OTHER_KEY = re.compile(
    r"(?i)(?<!cache)(?<!sort)(?<!object)(?<!primary)(?<!partition)(?<!idempotency)(?:[_.]key|(?-i:(?<=[a-z])Key))$"
)
"""A name whose value may be a secret, but also a column or the name of a file."""

_COUNTED = re.compile(
    r"(?i:(?:ord|ation)?(?:s|[_.-]?(?:count|total|errors|failures|resets|usage|limit))|(?:at)?ed)(?![a-z])"
)
"""The endings that turn the name of a secret into that of a figure, as in `tokens` and `token_count`."""

_UNIT = r"[kmb]?(?:/(?:s|sec|min|h|day|\d{1,12}))?|[\u4e00-\u9fff]{1,2}"
_FIGURE = re.compile(
    rf"\W?\d{{1,12}}(?:[,.]\d{{1,17}}){{0,4}}(?:{_UNIT})(?:\W*+$|[^\w,;|\uff0c\u3001]*+[,;|\uff0c\u3001][\w.-]++=)",
    re.IGNORECASE,
)
"""A number with its unit. Further fields may follow it, as in `tokens=12,errors=0`."""

_PASSES = re.compile(r"(?:^pass=\d{1,5}|[_.-]pass=\d\d?)\W*$", re.IGNORECASE)
"""A number of passed tests, or of a round."""


def is_secret(name: str, value: str) -> bool:
    """Return whether a value looks secret under its name."""
    if not _is_secret_name(name):
        if len(value) < random_parts.MIN_LENGTH or not (_OTHER_KEY.search(name) or SECRET.search(name)):
            return False
        is_word, is_random = not re.search("[/.]", value), random_parts.is_random(value)
        if name.endswith("_KEY"):
            return is_word or is_random
        return is_word and is_random
    return not (is_counted(name) and _FIGURE.match(value)) and not _PASSES.search(f"{name}={value}")


@lru_cache(maxsize=1024)
def _is_secret_name(name: str) -> bool:
    return bool(SECRET.search(name)) and not _REFERENCE.search(name)


def ends_with_secret(name: str) -> bool:
    """Return whether a name is about the secret itself, unlike `--clear-cookies` or `TokenExpiredError`."""
    return _ENDING.search(name) is not None


def is_counted(name: str) -> bool:
    """Return whether a name is that of a figure, such as `token_count`."""
    if name.lower().endswith("credentials"):  # the plural usually means one secret
        return False
    return all(_COUNTED.match(name, word.end()) for word in SECRET.finditer(name))

"""The only rule for which arguments and texts are secret, and the functions that mask them."""

import json
import re
from collections.abc import Callable, Mapping
from contextlib import suppress
from itertools import pairwise
from typing import Any

MASK = "***"

SECRET = re.compile(
    r"passw|pwd|passphrase|secret|token|credential|cookie|signature|session.?id"
    r"|authoriz|authentic|x-auth|^auth$|private.?key|api.?key|access.?key|-key$|^key$",
    re.IGNORECASE,
)
"""The names of secret arguments, HTTP headers, environment variables and URL parameters.

A header such as `Ocp-Apim-Subscription-Key` is a secret, but an argument such as `cache_key` is not.
"""

REFERENCE = re.compile(r"((Bearer|Basic|Token) )?\{\{secret\.\w+\}\}")
"""The value of an argument that names a secret of the server instead of containing it. It stays visible."""

MAX_WORD_LENGTH = 20
"""A longer word after `Basic` counts as a credential."""

MAX_LABEL_LENGTH = 64
"""Characters before `Basic` that are searched for the name of a header."""

# Clients choose the texts that these expressions search, so each must take linear time. Therefore the
# expressions never scan the same characters for two possible matches. Masked values stay unchanged.
USER_INFO = re.compile(r"(?<=://)[^/?#\s]+(?=@)")
PAIR = re.compile(r"(?<![^?&#\s])([^=?&#\s]++)=(?!\*\*\*)[^&#\s]+")
SCHEME = re.compile(r"\b(Bearer|Basic|Digest)\s++(?!\*\*\*)(\S+)", re.IGNORECASE)
LABEL = re.compile(r"(?<![\w-])([\w-]++)[\\\"']*+\s*+[:=][\s\\\"']*+$")
FIRST_TERM = re.compile(r'\w[^",;]*+')
SHORT_WORD_IN_SENTENCE = re.compile(r"[^\W\d_]{1,3} [^\W\d_]")
OPTION = re.compile(r"-[\w-]++")
HEADER_NAME = re.compile(r"[\w-]++")
JSON_STRING = re.compile(r'"(?P<text>(?:[^"\\]|\\.)*+)"?(?P<colon>\s*+:\s*+)?')


def mask(value: Any, name: str = "", *, text: Callable[[str], str] = str) -> Any:
    """Mask each value whose name matches SECRET, at any depth. `name` is the name of `value` itself.

    `text` is applied to all other strings.
    """
    if SECRET.search(name) and value not in (None, "", False, True) and not _is_reference(value):
        return MASK
    if isinstance(value, Mapping):
        return {key: mask(inner, str(key), text=text) for key, inner in value.items()}
    if isinstance(value, list | tuple):
        return type(value)([mask(inner, text=text) for inner in value])
    if name == "body" and isinstance(value, str) and value.lstrip().startswith(("{", "[")):
        value = _mask_json_text(value)
    return text(value) if isinstance(value, str) else value


def mask_thoroughly(value: Any) -> Any:
    """Also mask the secrets inside of texts and command lines."""
    return _mask_options(mask(value, text=_mask_text))


def _mask_text(text: str) -> str:
    if _is_reference(text):
        return text
    text = without_secrets(text)
    name, colon, value = text.partition(": ")
    if colon and HEADER_NAME.fullmatch(name) and SECRET.search(name) and MASK not in value:
        return f"{name}: {mask(value, name)}"
    return " ".join(_mask_options(text.split(" ")))


def _mask_options(value: Any) -> Any:
    """Mask each item of a list that follows an option such as `--password`, at any depth."""
    if isinstance(value, Mapping):
        return {key: _mask_options(inner) for key, inner in value.items()}
    if not isinstance(value, list | tuple):
        return value
    shown = []
    for previous, item in pairwise(["", *value]):
        if _is_option(previous) and isinstance(item, str) and not _is_option(item):
            shown.append(mask(item, previous.lstrip("-")))
        else:
            shown.append(_mask_options(item))
    return type(value)(shown)


def _is_option(item: Any) -> bool:
    return isinstance(item, str) and OPTION.fullmatch(item) is not None


def _mask_json_text(body: str) -> str:
    """Mask the secrets in the text of JSON. All else stays as typed, so that a client can put the secrets back."""
    pieces: list[str] = []
    copied = position = 0
    # a secret that is no JSON ends the search, because further attempts would not take linear time
    with suppress(ValueError, RecursionError):
        while string := JSON_STRING.search(body, position):
            position = string.end()
            if string["colon"] and SECRET.search(string["text"]):
                value, position = json.JSONDecoder().raw_decode(body, position)
                if mask(value, string["text"]) == MASK:
                    pieces += [body[copied : string.end()], f'"{MASK}"']
                    copied = position
    return "".join(pieces) + body[copied:]


def _is_reference(value: Any) -> bool:
    return isinstance(value, str) and REFERENCE.fullmatch(value) is not None


def without_passwords(text: str) -> str:
    """Mask user names and passwords in URLs."""
    return USER_INFO.sub(MASK, text)


def without_secrets(text: str) -> str:
    """Mask passwords and tokens in a text: in URLs, in `name=value` pairs and in Authorization headers."""

    def hide(pair: re.Match[str]) -> str:
        is_secret = SECRET.search(pair[1]) or pair[1] == "sig"  # the signature of Azure's URLs
        return f"{pair[1]}={MASK}" if is_secret else pair[0]

    return SCHEME.sub(_mask_credential, PAIR.sub(hide, without_passwords(text)))


def _mask_credential(found: re.Match[str]) -> str:
    return found[0] if _is_prose(found) else f"{found[1]} {MASK}"


def _is_prose(found: re.Match[str]) -> bool:
    """Return whether a match of SCHEME is ordinary language, such as `Basic plan`."""
    start = found.start()
    label = LABEL.search(found.string[max(0, start - MAX_LABEL_LENGTH) : start])
    if label and SECRET.search(label[1]):
        return False
    # Basic and Digest have fixed encodings, but any word can be a bearer token
    if found[1].lower() == "bearer" and not SHORT_WORD_IN_SENTENCE.match(found.string, found.start(2)):
        return False
    term = FIRST_TERM.search(found[2])
    if term is None:
        return True
    text = term[0].rstrip(".:!?)]}*_'`\\")
    return len(text) <= MAX_WORD_LENGTH and all(map(_is_word, re.split(r"[-_./']", text)))


def _is_word(text: str) -> bool:
    if text.isalpha():
        return text in {text.lower(), text.upper(), text.capitalize()}
    return re.fullmatch(r"\d{1,4}", text) is not None

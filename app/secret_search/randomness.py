"""Selects the random parts of a secret. Only they are searched in pieces, because other texts share the rest."""

import re
from collections.abc import Iterator
from functools import cache
from typing import Any

from app.secret_search import escapes, skeletons
from punctual.text import random_parts

MIN_LENGTH = 16
"""Characters from which a random text is searched in pieces."""

PEM = re.compile(r"-----BEGIN [A-Z0-9 ]{1,40}-----((?>(?:[^-]|-(?!----))*))-----END [A-Z0-9 ]{1,40}-----")
SHARED_LINE = re.compile(r"-----|b3BlbnNzaC1rZXktdjE")
"""The start of a line that all keys of a kind have."""

_PUBLIC_BLOCK = re.compile(r"-----BEGIN [A-Z0-9 ]{0,20}(?:PUBLIC|CERTIFICATE)")
_PRIVATE_NUMBERS = ("d", "p", "q", "dmp1", "dmq1", "iqmp", "private_value", "x")
_KEY_START = re.compile(r"\A\s*+(?:MII|b3BlbnNzaC1rZXktdjE).{0,70}")
"""The first line of an RSA or OpenSSH key. That of a key on an elliptic curve contains the secret."""

_CAMEL_CASE = r"[A-Z]?[a-z]{0,15}+(?:[A-Z][a-z]{2,14}+){1,6}"
_WORD = r"(?:[A-Z]?[a-z]{2,15}|[A-Z]{2,15}|20\d\d)\d{0,4}(?![A-Za-z0-9])"
_WORDS = re.compile(rf"(?<![A-Za-z0-9])(?:(?:{_WORD}|{_CAMEL_CASE})[-_.]?)+")
_VOWEL = re.compile(r"[aeiouy]", re.IGNORECASE)
_SYMBOL = re.compile(r"""[!"#$%&'()*+;<>?[\\\]^`{|}~]""")
_PREFIX = re.compile(r"\A(?:[A-Za-z][a-z]{1,14}[-_.:=])+")
_JWT_START = re.compile(r"(?<![\w-])eyJ[\w=-]++\.[\w=-]*+\.")
_HOST_IN_TEXT = re.compile(r"(?<![\w.-])(?:[a-z0-9-]++\.)+[a-z]{2,12}(?![\w.-])")
_REPETITION = re.compile(r"(.)\1{5,}")


def is_random(text: str) -> bool:
    """Return whether a text has more than words, short numbers and host names."""
    text = _HOST_IN_TEXT.sub(" ", text).encode("ascii", "replace").decode()
    return random_parts.is_random(text)


def is_generated(text: str) -> bool:
    """Return whether a text is random, or a password whose symbols leave only short runs of letters and digits."""
    signs = len(set(_SYMBOL.findall(text))) + any(map(str.isdigit, text))
    return is_random(text) or (signs > 1 and len(text) >= random_parts.MIN_LENGTH and " " not in text)


def find(secret: str) -> Iterator[str]:
    """Yield the long random parts of a secret."""
    for block in PEM.finditer(secret):
        yield from _private_parts(block[0], block[1])
    rest = PEM.sub(" ", secret)
    for public in (_JWT_START, _HOST_IN_TEXT, _REPETITION):
        rest = public.sub(" ", rest)
    for word in _WORDS.sub(_without_piece, rest).split():
        if len(word) >= MIN_LENGTH and is_generated(word):
            yield _PREFIX.sub("", word)


def _without_piece(words: re.Match[str]) -> str:
    """Drop words that would be a piece by themselves. Random texts have shorter ones, or ones with few vowels."""
    is_piece = len(skeletons.of(words[0])) >= skeletons.MIN_PIECE
    has_vowels = 4 * len(_VOWEL.findall(words[0])) >= sum(map(str.isalpha, words[0]))
    return " " if is_piece and has_vowels else words[0]


def public_lines(secret: str) -> set[str]:
    """Return the lines of the keys in a secret that other keys or their public keys have too."""
    lines = set()
    for block in PEM.finditer(secret):
        private = skeletons.Pieces(map(skeletons.of, _private_parts(block[0], block[1])))
        for line in block[0].splitlines():
            skeleton = skeletons.of(line)
            if line.startswith("-----") or (len(skeleton) >= MIN_LENGTH and not any(private.find(skeleton))):
                lines.add(line)
    return lines - {secret}


@cache
def _private_parts(key: str, body: str) -> list[str]:
    """Return the parts of a key's body that encode its private numbers."""
    if _PUBLIC_BLOCK.match(key):
        return []
    numbers = [form for each in _private_numbers(key) for form in escapes.in_base64(each)]
    spans = list(skeletons.Pieces(map(skeletons.of, numbers)).find(skeletons.of(body)))
    if not spans:
        return _REPETITION.sub("\0", _KEY_START.sub("", body)).split("\0")
    return [body[start:end] for start, end in skeletons.locate(body, spans)]


def _private_numbers(key: str) -> list[bytes]:
    """Return nothing if the key is encrypted, or has an unknown format."""
    # imported here, because few installations store a key
    from cryptography.exceptions import UnsupportedAlgorithm  # noqa: PLC0415
    from cryptography.hazmat.primitives import serialization  # noqa: PLC0415

    load = serialization.load_ssh_private_key if "OPENSSH" in key else serialization.load_pem_private_key
    try:
        loaded: Any = load(f"{key}\n".encode(), None, unsafe_skip_rsa_key_validation=True)
    except (ValueError, TypeError, UnsupportedAlgorithm):
        return []
    if hasattr(loaded, "private_bytes_raw"):
        return [loaded.private_bytes_raw()]
    numbers = [getattr(loaded.private_numbers(), name, 0) for name in _PRIVATE_NUMBERS]
    return [number.to_bytes((number.bit_length() + 7) // 8) for number in numbers]

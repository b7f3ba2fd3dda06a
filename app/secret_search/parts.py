"""Finds the secret parts of a task's secret, such as the password in a URL. Programs use and print them alone."""

import base64
import json
import re
from collections.abc import Iterator
from contextlib import suppress
from typing import Any, NamedTuple
from urllib.parse import unquote

from app.secret_search import randomness
from app.settings import own_secrets
from app.settings.own_secrets import Secret
from punctual.text import masks

MAX_DEPTH = 4
"""Formats within each other, such as a login in base64 in a header in JSON."""

MIN_TOKEN = 12
"""Characters from which a random part of a URL is secret."""

_SECRET_NAME = re.compile(r"(?:pass|pw|salt|seed|key.data|\bsig|\bpin)$", re.IGNORECASE)
"""Names that stand for a secret inside of a secret, besides those of `masks.SECRET`."""
_KEY_NAME = re.compile(r"keys?$", re.IGNORECASE)
"""Names that stand for a secret if their value is random, unlike that of `partition_key`."""
_PUBLIC_NAME = re.compile(
    r"(?:ur[il]|endpoint|host|server|user|login|name|mail|database|db|type|method|file|path|region|bucket|scopes?|_at"
    r"|authentication"
    r"|project|account|tenant|catalog|version|fingerprint|(?<!secret.)(?<!secret)(?<!session.)(?<!session)id)$|publi",
    re.IGNORECASE,
)
_LONG_RUN = re.compile(r"[A-Za-z0-9]{20}")
_URL_IN_TEXT = re.compile(r"""(?<![\w+.-])([\w+.-]++)://([^/?#\s"]*+)([^?#\s"]*+)[^\s"]*+""")
_SERVER_SCHEME = re.compile(r"sql|postgres|maria|mongo|redis|amqp|oracle|snowflake|clickhouse|s3|ftp|file")
_PAIR = re.compile(
    r"""(?<![\w.-])(?P<name>-{0,2}[A-Za-z_][\w.-]*+)
    (?:["']?[ \t]*+(?:=(?!=)|:(?=[ \t"']))|(?<=password)[ \t])[ \t]*+
    (?: "(?P<double>(?:[^"\\]|\\.)*)" | '(?P<single>(?:[^'\\]|\\.)*)' | \{(?P<braced>(?:[^}\n]|\}\})*)\}(?=;|$)
      | (?P<bare>(?:(?![ ,&?][\w.-]{1,40}=|;[\w ]{1,40}=|;?\r?$|[ \t](?:\#|--|machine\ |login\ )).)+) )""",
    re.VERBOSE | re.MULTILINE,
)
"""A name and its value in a connection string, a query, `.netrc`, or a line of `.env`, INI or YAML."""
_LOGIN = re.compile(
    r"(?:[^:\s]++:[\d*]++:[^:\s]++:)?([\w.@+*-]{1,64}:)(?!//)(\S+?)(?:@(?:tcp\(|[\w.-]{1,99}[:/])\S*+)?"
)
"""A user and a password, also in `.pgpass` or before a host."""
_HEADER = re.compile(r"(?:Bearer|Basic|Token|Bot|ApiKey|SSWS) ++(\S++)", re.IGNORECASE)
_BACKSLASH = re.compile(r"\\(.)")


class _Field(NamedTuple):
    name: str
    value: str
    before: str
    is_in_secret: bool = False
    """Whether the name of an enclosing object is secret."""


def find(value: str, depth: int = 0) -> Iterator[Secret]:
    """Yield a secret and its secret parts."""
    parts = set(_parts(value.strip(), depth))
    is_compound = any(part.text in value for part in parts) or bool(_URL_IN_TEXT.match(value) or _json_fields(value))
    yield Secret(value, is_compound=is_compound)
    yield from parts


def _parts(text: str, depth: int) -> Iterator[Secret]:
    if depth > MAX_DEPTH:
        return
    if fields := _json_fields(text):
        yield from _of_fields(fields, depth)
        return
    for block in randomness.PEM.finditer(text):
        yield Secret(block[0])
    text = randomness.PEM.sub("", text)
    for url in _URL_IN_TEXT.finditer(text):
        yield from _of_url(url)
    yield from _of_fields(list(_pairs(text)), depth)
    lines = [line.strip() for line in text.splitlines()]
    for line in lines:
        if header := _HEADER.fullmatch(line):
            yield from _of_secret(Secret(header[1]), "", depth)
        elif "://" not in line and (login := _LOGIN.fullmatch(line)):
            yield from _of_secret(Secret(login[2], before=login[1], is_whole=True), login[1], depth)
        elif len(lines) > 1 and not _PAIR.search(line) and _is_token(line):
            yield Secret(line)
    with suppress(ValueError):
        decoded = base64.b64decode("".join(lines), validate=True).decode()
        if "".join(decoded.split()).isprintable():
            yield from _of_secret(Secret(decoded.strip()), "", depth)


def _of_fields(fields: list[_Field], depth: int) -> Iterator[Secret]:
    public = "/".join(field.value for field in fields if _PUBLIC_NAME.search(field.name))
    for name, value, before, is_in_secret in fields:
        is_key = _KEY_NAME.search(name) and randomness.is_random(value)
        may_be_secret = is_in_secret or is_key or _is_secret_name(name) or _is_token(value)
        if may_be_secret and not _PUBLIC_NAME.search(name):
            yield from _of_secret(Secret(value, before=before, is_whole=True), public, depth)
        elif any(sign in value for sign in ("=", "://", "{", "\n")):
            yield from _parts(value, depth + 1)


def _of_secret(in_place: Secret, public: str, depth: int) -> Iterator[Secret]:
    for secret in own_secrets.of_password(in_place, public):
        if secret.before:
            yield secret
        elif not own_secrets.ORDINARY.fullmatch(secret.text):
            yield from find(secret.text, depth + 1)


def _of_url(url: re.Match[str]) -> Iterator[Secret]:
    """Yield the password of a URL, and the tokens in its path or in place of its user. Its query consists of pairs."""
    scheme, authority, path = url.groups()
    yield from (each for each in own_secrets.passwords(url[0]) if each.text != "x-oauth-basic")
    if _SERVER_SCHEME.search(scheme):  # hosting services generate the names of users and databases
        return
    user, _, password = authority.rpartition("@")[0].partition(":")
    candidates = re.split("[/:@;]", path)
    if not randomness.is_random(password):
        candidates.append(user)
    if not scheme.startswith("http"):  # Apprise may have a token in place of the host
        candidates.append(authority)
    candidates += re.split("[?#&]", url[0])[1:]
    for part in candidates:
        if "=" in part.rstrip("="):
            continue
        if len(part) >= MIN_TOKEN and randomness.is_random(part) and not part.isdigit():
            yield from (Secret(part), Secret(unquote(part)))


def _is_secret_name(name: str) -> bool:
    return bool(masks.SECRET.search(name) or _SECRET_NAME.search(name))


def _is_token(text: str) -> bool:
    """Return whether a text is secret under any name."""
    return "://" not in text and any(_LONG_RUN.search(part) and not part.isdigit() for part in randomness.find(text))


def _pairs(text: str) -> Iterator[_Field]:
    for pair in _PAIR.finditer(text):
        kind = str(pair.lastgroup)
        value, before = pair[kind].strip(), text[pair.start() : pair.start(kind)]
        if kind == "bare":
            decoded = unquote(value)
        elif kind == "braced":
            decoded = value.replace("}}", "}")
        else:
            decoded = _BACKSLASH.sub(r"\1", value.replace("\\n", "\n"))
        for each in {value, decoded}:
            yield _Field(pair["name"], each, before)


def _json_fields(text: str) -> list[_Field]:
    with suppress(ValueError, RecursionError):
        if text.lstrip().startswith(("{", "[")):
            return list(_walk(json.loads(text, strict=False, parse_int=str), "", is_in_secret=False))
    return []


def _walk(value: Any, name: str, *, is_in_secret: bool) -> Iterator[_Field]:
    if isinstance(value, str):
        yield _Field(name, value, f'{name}": "', is_in_secret)
    elif isinstance(value, list):
        for item in value:
            yield from _walk(item, name, is_in_secret=is_in_secret)
    elif isinstance(value, dict):
        for key, item in value.items():
            yield from _walk(item, key, is_in_secret=is_in_secret or _is_secret_name(name))

"""Finds the secret parts of a task's secret, such as the password in a URL. Programs use and print them alone."""

import base64
import json
import re
from collections.abc import Iterator, Mapping
from contextlib import suppress
from decimal import Decimal
from typing import Any, NamedTuple
from urllib.parse import unquote

from app.secret_search import randomness
from app.settings import own_secrets
from app.settings.own_secrets import Secret
from punctual.text import secret_names

MAX_DEPTH = 4
"""Formats within each other, such as a login in base64 in a header in JSON."""

MIN_TOKEN = 12
"""Characters from which a random part of a URL is secret."""

_SECRET_NAME = re.compile(r"(?:pass|pw|salt|seed|key.data|\bsig|\bpin)$", re.IGNORECASE)
"""Names that stand for a secret inside of a secret, besides those of `secret_names`."""
_KEY_NAME = re.compile(r"keys?$|^code$", re.IGNORECASE)
"""Names that stand for a secret if their value is random, unlike that of `partition_key`."""
_PUBLIC_NAME = re.compile(
    r"(?:ur[il]|endpoint|name|type|method|file|path|region|scopes?|_at|authentication|version|fingerprint"
    r"|(?<!secret.)(?<!secret)(?<!session.)(?<!session)(?<!app.)(?<!app)id)$"
    r"|publi(?:c|shable)(?!.{0,40}(?:secret|passw|token))",
    re.IGNORECASE,
)
_OWNER_NAME = re.compile(
    r"(?:host|server|user|login|mail|database|db|bucket|project|account|tenant|catalog)$", re.IGNORECASE
)
"""Names that are public, unless they select one of several secrets, as in `password_db`."""
_LIST_NAME = re.compile(r"(?:password|token|secret|key)s$", re.IGNORECASE)
_PLACE_OR_DATE = re.compile(
    r"https?://[\w.:-]++/?|\.?(?:[a-z\d-]++\.)+(?:[a-z]{2,12}|\d{1,3})(?::\d++)?|\d{4}-\d\d-\d\d(?:[T ][\d:.+Z-]++)?"
)
_NESTED = re.compile(r"[={\n]|://|^[^:@]++:[^@]++@(?:.*@)?(?:tcp\(|[\w.-]++[:/])")
"""A sign that a value has parts of its own."""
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
_LOGIN_LINE = re.compile(
    r"(?:[^:\s]++:[\d*]++:[^:\s]++:)?([\w.@+*-]{1,64}:)(?!//)(\S+?)(?:@(?:tcp\(|[\w.-]{1,99}[:/])\S*+)?"
)
"""A user and a password, also in `.pgpass` or before a host."""
_HEADER = re.compile(r"(?:Bearer|Basic|Token|Bot|ApiKey|SSWS) ++(\S++)", re.IGNORECASE)
_BACKSLASH = re.compile(r"\\(.)")


class _Field(NamedTuple):
    name: str
    value: str
    before: str
    parent: str = ""
    """The nearest secret name of an enclosing object."""


def find(value: str, depth: int = 0) -> Iterator[Secret]:
    """Yield a secret and its secret parts."""
    parts = set(_parts(value.strip(), depth))
    is_compound = any(part.text in value for part in parts) or bool(_URL_IN_TEXT.match(value) or _json_fields(value))
    yield Secret(value, is_compound=is_compound)
    yield from parts


def of_variables(variables: Mapping[str, str]) -> Iterator[Secret]:
    """Yield the values that are secret by their name or form, and the secret parts of the others."""
    return _of_fields([_Field(name, value, f"{name}=") for name, value in variables.items()], 0)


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
        elif "://" not in line and (login := _LOGIN_LINE.fullmatch(line)):
            yield from _of_secret(Secret(login[2], before=login[1], is_whole=True), login[1], depth)
        elif len(lines) > 1 and not _PAIR.search(line) and _is_token(line):
            yield Secret(line)
    with suppress(ValueError):
        decoded = base64.b64decode("".join(lines), validate=True).decode()
        if "".join(decoded.split()).isprintable():
            yield from _of_secret(Secret(decoded.strip()), "", depth)


def _of_fields(fields: list[_Field], depth: int) -> Iterator[Secret]:
    named = [field for field in fields if _OWNER_NAME.search(field.name) or _PUBLIC_NAME.search(field.name)]
    public = "/".join(field.value for field in named if not _is_secret(field))
    for field in fields:
        if _is_secret(field):
            yield from _of_secret(Secret(field.value, before=field.before, is_whole=True), public, depth)
            if field.value.isdigit() and randomness.is_random(field.value) and _is_the_secret(field.name):
                yield Secret(field.value)
        elif _NESTED.search(field.value):
            yield from _parts(field.value, depth + 1)


def _is_secret(field: _Field) -> bool:
    name, value, _, parent = field
    if _PUBLIC_NAME.search(name) or (_PLACE_OR_DATE.fullmatch(value) and not _is_the_secret(name)):
        return False
    is_random = randomness.is_generated(value) and not value.isdigit() and not _URL_IN_TEXT.match(value)
    if _OWNER_NAME.search(name):
        return is_random and bool(secret_names.SECRET.search(name) or _LIST_NAME.search(parent))
    if is_random and (parent or _KEY_NAME.search(name)):
        return True
    return _is_secret_name(name, value) or _is_token(value)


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
    user, _, password = authority.rpartition("@")[0].partition(":")
    parameters = re.split("[?#&]", url[0])[1:]
    pairs = (parameter.partition("=") for parameter in parameters)
    has_secret = password or any(
        _is_the_secret(name) and _is_secret(_Field(name, value, "")) for name, _, value in pairs
    )
    if _SERVER_SCHEME.search(scheme):  # hosting services generate the names of users and databases
        candidates = [] if has_secret else [user]
    else:
        candidates = parameters if randomness.is_random(password) else [*parameters, user]
        if not has_secret:
            candidates += re.split("[/:@;]", path)
        if not has_secret and not scheme.startswith("http"):  # Apprise may have a token in place of the host
            candidates.append(authority)
    for part in candidates:
        if "=" in part.rstrip("="):
            continue
        if len(part) >= MIN_TOKEN and randomness.is_random(part) and not part.isdigit():
            yield from (Secret(part), Secret(unquote(part)))


def _is_secret_name(name: str, value: str = "") -> bool:
    return secret_names.is_secret(name, value) or bool(_SECRET_NAME.search(name))


def _is_the_secret(name: str) -> bool:
    """Return whether a name is about the secret itself, unlike `cookie_domain`."""
    return secret_names.ends_with_secret(name) or bool(_SECRET_NAME.search(name) or _KEY_NAME.search(name))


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
            return list(_walk(json.loads(text, strict=False, parse_int=Decimal), "", ""))
    return []


def _walk(value: Any, name: str, parent: str) -> Iterator[_Field]:
    if isinstance(value, str):
        yield _Field(name, value, f'{name}": "', parent)
    elif isinstance(value, Decimal):
        yield _Field(name, str(value), f'{name}": ', parent)
    elif isinstance(value, list):
        for item in value:
            yield from _walk(item, name, parent)
    elif isinstance(value, dict):
        if _is_secret_name(name):
            parent = name
        labels = [item for key, item in value.items() if key.lower() in ("name", "key") and isinstance(item, str)]
        label = next((each for each in labels if _is_secret_name(each) and not randomness.is_random(each)), "")
        for key, item in value.items():
            if item is label and "value" in map(str.lower, value):
                continue
            for field in _walk(item, key, parent):
                yield field._replace(name=label) if label and field.name.lower() == "value" else field

"""Finds Punctual's own secrets: its keys, the passwords in its URLs, and the URLs that grant access by themselves.

Each setting of the type `SecretStr` counts, so a new one needs no entry here.
"""

import os
import re
from collections.abc import Iterator, Mapping
from contextlib import suppress
from typing import NamedTuple
from urllib.parse import unquote, unquote_plus

from pydantic import SecretStr

from app.settings import formats, redis_url, variables
from app.settings.fields import Fields

CLIENT_SECRETS = ("PUNCTUAL_KEY", "PUNCTUAL_BROKER_URL")
"""The secrets that only the client reads. They are no fields of the settings, and neither is FLOWER_LOGINS."""

FLOWER_LOGINS = "FLOWER_BASIC_AUTH"

COMMON_NAMES = (*variables.PREFERRED_NAMES, "PGPASSWORD")
"""The variables that a project may share with Punctual, so jobs inherit them."""

SERVER_SCHEMES = (
    *formats.DATABASE_SCHEMES,
    *formats.BROKER_SCHEMES,
    *redis_url.SCHEMES,
    *(f"{scheme}://" for scheme in formats.SMTP_PORTS),
)
"""The URLs in which only the password is secret."""

_URL = re.compile(r"[\w+.-]+://")
_URL_SEPARATOR = re.compile(r"(?<![\s;])[\s;]++(?=[\w+.-]++://)")
_ORIGIN = re.compile(r"https?://[^/?#]*/?")
_LOGINS = (re.compile(r"://([^:/]*):([^/?#]*)@"), re.compile(r"^[^/]*://([^:/]*):([^@]*)@"))
"""The login as `urllib` reads it, with @ in a password, and as SQLAlchemy does, with / and ? in a password."""
_PASSWORD_OPTION = re.compile(r"[?&](\w*pass(?:word)?=)([^&]+)")
_SIGNING_KEY = re.compile(r"whsec_([^\s,=]+)=*")

ORDINARY = re.compile(r".{0,7}|[a-z_.-]{,11}|[A-Z]?[a-z]{,15}|[A-Z]{,15}|\d{,15}")
"""A short text, a word or a number. Masking it everywhere would hide ordinary text, and so reveal it too."""
_TOKEN = re.compile(r"(?=.+[A-Z0-9]).{12,}|.{24,}")
_HOST = re.compile(r"[a-z0-9-]+(\.[a-z0-9-]+)+")


class Secret(NamedTuple):
    """A text to mask, with the texts that must surround it."""

    text: str
    before: str = ""
    after: str = ""
    is_whole: bool = False
    """Whether it must not be the beginning of a longer word or path."""
    is_compound: bool = False
    """Whether it has ordinary parts too. Then only its secret parts are searched in pieces."""


def find(config: Fields, environ: Mapping[str, str]) -> set[Secret]:
    """Return the secrets of the settings and of their environment, except the secrets of tasks."""
    values = []
    for name, field in Fields.model_fields.items():
        if name == "PUNCTUAL_SECRET_NAME" or "SecretStr" not in str(field.annotation):
            continue
        values += _texts(getattr(config, name))
        with suppress(ValueError):  # a file has gone since the start
            # An overridden value is still in the environment. Under a common name, it belongs to the project.
            values += _read(environ, *[each for each in variables.variables_of(name, environ) if "PUNCTUAL_" in each])
    values += _read(environ, *CLIENT_SECRETS)
    values += _read(os.environ, *CLIENT_SECRETS)  # a project may have loaded them from its `.env`
    if not any(passwords(config.DATABASE_URL.get_secret_value())):
        values += _read(environ, "PGPASSWORD")
    found: set[Secret] = set()
    for value in values:
        found.update(_of_value(value))
    for logins in _read(environ, FLOWER_LOGINS, variables.DEFAULT_PREFIX + FLOWER_LOGINS):
        for login in logins.split(","):
            user, _, password = login.strip().partition(":")
            found.update(of_password(Secret(password, before=f"{user}:", is_whole=True), public=user))
    return found


def in_results(config: Fields, environ: Mapping[str, str]) -> set[Secret]:
    """Return the API keys, and the own secrets that jobs inherit. They would give a result's viewer more rights."""
    keys = _texts((config.PUNCTUAL_ADMIN_KEY, config.PUNCTUAL_ADMIN_KEY_FALLBACK))
    keys += _read(environ, *CLIENT_SECRETS) + _read(os.environ, *CLIENT_SECRETS)
    inherited = {secret for value in _read(environ, *COMMON_NAMES) for secret in _of_value(value)}
    return {secret for value in keys for secret in _of_value(value)} | (inherited & find(config, environ))


def _texts(value: object) -> list[str]:
    if isinstance(value, dict):
        value = tuple(value.values())
    items = value if isinstance(value, tuple) else (value,)
    return [item.get_secret_value() for item in items if isinstance(item, SecretStr)]


def _read(environ: Mapping[str, str], *names: str) -> list[str]:
    values = []
    for name in names:
        with suppress(ValueError):  # the program that needs the variable reports this
            values.append(variables.read_variable(name, environ))
        values.append(environ.get(name))
    return [value.strip() for value in values if value]


def _of_value(value: str) -> Iterator[Secret]:
    if not _URL.match(value):
        if not ORDINARY.fullmatch(value):
            yield Secret(value)
        for key in _SIGNING_KEY.finditer(value):
            yield from (Secret(key[0]), Secret(key[1]))
        return
    for url in _URL_SEPARATOR.split(value):
        yield from passwords(url)
        if not url.startswith(SERVER_SCHEMES):
            yield from _tokens(url)


def passwords(url: str) -> Iterator[Secret]:
    """Yield the passwords in a URL, also decoded."""
    places = {}
    for pattern in _LOGINS:
        if login := pattern.search(url):
            places[login.span(2)] = Secret(login[2], before=f"/{login[1]}:", after="@")
    for option in _PASSWORD_OPTION.finditer(url):
        places[option.span(2)] = Secret(option[2], before=option[1], is_whole=True)
    for (start, end), password in places.items():
        for decode in (str, unquote, unquote_plus):
            decoded = password._replace(text=decode(password.text), before=decode(password.before))
            yield from of_password(decoded, public=url[:start] + url[end:])


def of_password(in_place: Secret, public: str) -> Iterator[Secret]:
    """Yield a password by itself. Yield it in its place if it is ordinary, or names the user or database."""
    if not in_place.text:
        return
    if ORDINARY.fullmatch(in_place.text) or in_place.text in re.split(r"[/:@?&,]", public):
        yield in_place
    else:
        yield Secret(in_place.text)


def _tokens(url: str) -> Iterator[Secret]:
    """Yield the URL of a channel or webhook, and its random parts, because errors often quote only the path."""
    if _ORIGIN.fullmatch(url):  # a proxy, or a server that tasks may call too
        return
    yield Secret(url, is_whole=True, is_compound=True)
    origin = _ORIGIN.match(url)
    rest = url[origin.end() :] if origin else url.partition("://")[2]  # Apprise may have a token in place of the host
    for part in re.split(r"[/:@?&=,#]", rest):
        if _TOKEN.fullmatch(part) and not _HOST.fullmatch(part):
            yield from (Secret(part), Secret(unquote(part)))

"""Mask the passwords in a crontab's command or comment, because every notification shows the name of a task.

Unlike `masks.without_secrets`, it knows the options of common programs, and leaves variables and paths as they are.
"""

import re
from collections.abc import Iterator

from punctual.text import masks

Span = tuple[int, int]

MIN_KEY_LENGTH = 8
"""A shorter value of a name such as `key` is no secret."""

_QUOTED = r"""'[^']*+'?|"(?:\\.|[^"\\])*+"?|\\"[^"]*+"?"""
_PLAIN = r"""(?:\\[^"]|[^\s;&|<>'"`\\])"""
_VALUE = rf"(?P<value>(?:{_QUOTED})++{_PLAIN}*+|{_PLAIN}++)"
_NEXT_VALUE = rf"\s++(?!-){_VALUE}"
_ANY_VALUE = rf"\s*+(?!-){_VALUE}"
_NAME = r"(?<![\w.-])(?P<name>[\w.-]++)"
_ARGUMENTS = rf"(?:{_QUOTED}|\\.|[^;&|]){{0,1000}}+"
"""The text up to the next command. Its length is bounded, so that a line takes linear time."""

_SHELL_VALUE = re.compile(_VALUE)
_QUOTED_VALUE = re.compile(r"""(?i:(?:Bearer|Basic|Token|Digest|ApiKey) )?+(?P<value>[^"'\s\\][^"'\\]*+)""")
"""The rest of a quoted text, without a first word such as `Bearer`."""
_PAIR = re.compile(rf"{_NAME}=")
_OPTION = re.compile(r"(?<!\S)(?P<name>-[\w-]++)\s++(?!-)")
_JSON_FIELD = re.compile(rf"""{_NAME}\\?["']\s*+:\s*+\\?["']""")
_HEADER = re.compile(r"""(?:(?:-H|--header=?)\s*+\\?["']?|["'](?=Authorization|X-))(?P<name>[\w-]++):\s*+""")
_LABEL = re.compile(rf"{_NAME}\s*+[:=]\s++")
_WORD = re.compile(rf"{_NAME}(?::|\s++(?:is\s++)?)")
_LOGIN_PASSWORD = re.compile(r"""[:,%](?P<value>.*[^"'])""")

_EVERYWHERE = tuple(
    map(
        re.compile,
        (
            # a shortened name ends with …
            r"://[^\s/:@]*+:(?!\d++[/?#…])(?P<value>[^\s/]{1,500}(?=[@…])|[^\s@]{1,500}+(?=@))",
            r"https?://(?P<value>[\w-]{20,}+)(?::[\w-]*+)?@",
            r"(?:hooks\.slack\.com/services/|discord\.com/api/webhooks/|api\.telegram\.org/bot)(?P<value>[\w:/-]++)",
            rf"\bsshpass(?:\s++-v)?\s++-p\s*+{_VALUE}",
        ),
    )
)

_P_OPTION = r"-p(?!(?:rint[0f]?|rune|erm|ath)(?!\S))"
"""`-p`, but no option of `find`, whose folder may be named after a program: `find /backup/mysql -print`."""

_PROGRAMS = {
    r"mysql\w*|mariadb[\w-]*|mariabackup|xtrabackup|innobackupex|7z[arz]?|rar|unrar": rf"{_P_OPTION}{_VALUE}",
    r"mongo\w*|mydumper|myloader|cqlsh|(?:docker|podman|az|oc) login": rf"{_P_OPTION}{_ANY_VALUE}",
    r"(?:redis|valkey)-cli": rf"-a{_NEXT_VALUE}",
    r"zip|unzip|sqlcmd|bcp|ipmitool|mosquitto_[ps]ub": rf"-P{_ANY_VALUE}",
    r"ldap[a-z]+": rf"-w{_ANY_VALUE}",
    r"openssl": rf"(?:-k\s++|pass:){_VALUE}",
    r"sqlplus|expdp|impdp|rman": r"""["']?\w++/(?P<value>[^\s@/"']++)(?=[@\s"']|$)""",
}
"""The options with a password, by the programs that have them. In other programs, these letters mean something else."""

_LOGINS = {
    r"curl": rf"(?:-[fsSLkvgiI]*+[uU]\s*+|--(?:proxy-)?user[=\s]\s*+){_VALUE}",
    r"lftp|smbclient": rf"-[uU]{_ANY_VALUE}",
    r"https?": rf"-a{_NEXT_VALUE}",
}
"""The options with a user and its password, by the programs that have them."""

_SECRET_NAME = re.compile(rf"{masks.SECRET.pattern}|(?:^|[_.-]|^ssh|^db|^pg)(?:pass|pw|auth|sig|key)$", re.IGNORECASE)
_KEY_NAME = re.compile(r"(?:^|(?<!api)(?<!secret)(?<!access)[_.-])key$", re.IGNORECASE)
_PASSWORD_NAME = re.compile(r"^(?:pass(?:word|phrase)?|pw)$", re.IGNORECASE)
_OPTION_NAME = re.compile(r"(?:password|passwd|passphrase|secret|token|apikey|-(?:pass|pwd?|key|auth|bearer))$")
_HARMLESS_NAME = re.compile(
    r"^-*(?:no|skip|ask)-|(?:file|path|dir|fd|stdin|name|[_-]id|url|type|jar|env|command|cmd|days|age|ttl|length"
    r"|tokens|tokenizer|authentication)$",
    re.IGNORECASE,
)
"""A name that only refers to a secret, such as `--password-file`."""
_HARMLESS_VALUE = re.compile(
    r"""(?:\\?")?(?:\$[A-Za-z_{(]|`|\{\{secret\.|(?:file|env|fd):)"""
    r"""|["']?(?:\*++…?|…|stdin|yes|no|true|false|on|off|(?:~|\.\.?|/[A-Za-z][a-z]*+)(?:/.*)?|\S+\.(?:pem|key|json|txt)|)"""
    r"""["']?$"""
)
"""A variable, the output of a command, a mask, a switch or a path."""
_GENERATED = re.compile(r"(?=.*[A-Za-z])(?=.*[\d!#%*+@^]).{6,}")
"""A word that is no ordinary language."""


def mask(text: str) -> str:
    """Replace each password by `***`."""
    pieces = []
    copied = 0
    for start, end in sorted(_find(text)):
        if _HARMLESS_VALUE.match(text[start:end]):
            continue
        if start >= copied:
            pieces += [text[copied:start], masks.MASK]
        copied = max(copied, end)
    return "".join(pieces) + text[copied:]


def _find(text: str) -> Iterator[Span]:
    for pattern in _EVERYWHERE:
        yield from (found.span("value") for found in pattern.finditer(text))
    yield from (found.span("value") for found in _find_named(text))
    yield from (found.span("value") for found in _find_options(text, _PROGRAMS))
    for login in _find_options(text, _LOGINS):
        if password := _LOGIN_PASSWORD.search(text, *login.span("value")):
            yield password.span("value")
        elif ":" in login["value"]:  # a token as the user
            yield login.span("value")


def _find_named(text: str) -> Iterator[re.Match[str]]:
    yield from _find_values(text, _PAIR)
    yield from _find_values(text, _JSON_FIELD, _QUOTED_VALUE)
    yield from _find_values(text, _HEADER, _QUOTED_VALUE)
    yield from _find_values(text, _OPTION, names=_OPTION_NAME)
    for value in (*_find_values(text, _LABEL), *_find_values(text, _WORD, names=_PASSWORD_NAME)):
        if _GENERATED.match(value[0]):
            yield value


def _find_values(
    text: str, label: re.Pattern[str], values: re.Pattern[str] = _SHELL_VALUE, *, names: re.Pattern[str] = _SECRET_NAME
) -> Iterator[re.Match[str]]:
    """Yield the value after each label with a secret name. Other values may contain further labels, as URLs do."""
    position = 0
    while found := label.search(text, position):
        position = found.end()
        if not names.search(found["name"]) or _HARMLESS_NAME.search(found["name"]):
            continue
        if value := values.match(text, position):
            position = value.end()
            if not _is_ordinary_key(found, value["value"]):
                yield value


def _is_ordinary_key(label: re.Match[str], value: str) -> bool:
    """Return whether a name such as `key` means a column or an object, as in `sort --key=2`."""
    if not _KEY_NAME.search(label["name"]) or label.string.endswith(("?", "&"), 0, label.start()):
        return False
    return len(value) < MIN_KEY_LENGTH or "/" in value


def _find_options(text: str, options: dict[str, str]) -> Iterator[re.Match[str]]:
    for programs, option in options.items():
        pattern = re.compile(rf"(?<!\S){option}")
        for call in re.finditer(rf"(?<![\w.-])(?:{programs})(?=\s({_ARGUMENTS}))", text):
            yield from pattern.finditer(text, *call.span(1))

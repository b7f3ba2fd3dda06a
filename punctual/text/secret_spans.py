"""Finds the parts of a text that look secret: in a URL, a command, a header, an error or a printed dictionary.

Clients choose the texts, so each search must take linear time. Repeated groups are atomic instead of possessive,
because Python before 3.11.5 loses its position in a possessive group.
"""

import re
from collections.abc import Iterator
from string import ascii_letters, digits
from typing import NamedTuple

from punctual.text import command_passwords, random_parts, secret_names
from punctual.text.command_passwords import PLAIN, VALUE

MAX_NAME = 64
"""Characters of a name that are read up to the end of its keyword."""

MAX_JUDGED = 100
"""Characters of a value that decide whether it is secret."""

_NAME_CHARACTERS = f"{ascii_letters}{digits}_.-"

_SCHEMES = r"(?i:(?:Bearer|Basic|Token|Digest|ApiKey|Bot)\s++)"
_HARMLESS = re.compile(
    rf"""(?:\\?"'?)?{_SCHEMES}?(?:\$[{{(]|\$(?:[A-Z_][A-Z\d_]*+|[a-z_]++|\d)(?![\w!#%*+@^])|`|(?:file|env|fd):)"""
    rf"""|["']?{_SCHEMES}?(?:\*\*\*|\{{\{{[\w:. -]++\}}\}})"""
    r"|[a-z_.]{3,}+[(\[]|(?:self|settings|config|args)\."
    r"""|["']?(?:\*++…?|…|stdin|yes|no|on|off|(?i:true|false|none|null)|\S+\.(?:pem|key|json|txt)|)["',.)}\]]*+$"""
)
"""A variable, the output of a command, a mask, a placeholder, code in a traceback, a switch or a file's name."""

_PATH = re.compile(r"""["']?(?:~|\.\.?|/[A-Za-z][a-z]++)(?:/|["']?$)""")

_GENERATED = re.compile(r"(?=.*[A-Za-z])(?=.*[\d!#%*+@^]).{6,}")
"""A word that is no ordinary language."""

_LOGIN = re.compile(
    r"""://(?P<value>(?P<user>[^\s/?#:@"]*+)"""
    r"""(?::(?!\d++[/?#…])(?P<password>[^\s/?#"]{1,2000}(?=[@…])|[^\s@"]{1,200}+(?=@))|[^\s/?#"]{0,2000}(?=@)))"""
)
"""The login of a URL. A password may have @ or /, and a shortened text ends with …"""

_HOOK = re.compile(
    r"(?://hooks?\.[\w.-]++/[\w-]++/|discord(?:app)?\.com/api/(?:v\d++/)?webhooks/|api\.telegram\.org/bot)"
    r"(?P<value>[\w:/-]++)"
)
_BEFORE_KEY = re.compile(r"(?i)(?<![a-z])(?:(?:web)?hook|ping|cron|token|key|secret|trigger|push|heartbeat|nosnch)")
"""A word after which the random parts of a URL are keys. Elsewhere they are usually IDs, which a reader needs."""

_PRIVATE_KEY = re.compile(
    r"-----BEGIN [A-Z ]{0,20}PRIVATE KEY[A-Z ]{0,6}-----(?>(?:\s|\\n)*)(?P<value>(?>(?:[^-]|-(?!--))+))"
)

_CREDENTIAL = re.compile(rf"\b(?:(?P<bearer>bearer)\s++|(?:basic|digest)[ \t]++)(?P<value>(?>{PLAIN}+))", re.IGNORECASE)
_SHORT_WORD_IN_SENTENCE = re.compile(r"[^\W\d_]{1,3} [^\W\d_]")
_WORDS = re.compile(r"\W*+(?>(?:(?:[A-Z]?[a-z]{1,20}+|[A-Z]{1,20}+|\d++)(?:[-_./',]|(?!\w)))*)\W*+")

_SIGN = re.compile(r"""[\w.%\]-]*+(?P<all>(?P<quote>\\*+["'])? *+(?P<sign>=>|[:=>]|is |)(?P<after>[ \t]*+))""")
"""The rest of a name, and the text between it and its value."""

_VALUE = re.compile(VALUE)
_QUERY_VALUE = re.compile(rf"(?P<value>(?>(?:(?![&#]){PLAIN})+))")
_HEADER_NAME = re.compile(r"(?i:(?:proxy-)?authorization|(?:set-)?cookie|x-.*|api-?key)|[A-Z]\w*+(?>(?:-[A-Z]\w*+)+)")
_HEADER_VALUE = re.compile(rf"(?>(?:{_SCHEMES}(?=\S))?)(?P<value>(?>{PLAIN}+)(?>(?:[;,]? [\w.-]++=(?>{PLAIN}+))*))")
_ELEMENT_VALUE = re.compile(r"(?P<value>[^<>\n]++)")
_OPTION = re.compile("-(?!p(?!ass|w|rivate|roxy))")
"""The start of an option's name. In `-pMySecret`, the rest is a password."""

_END_OF_LINE = re.compile(r"[ \t\r]*+(?:\n|\Z)")
_STRING = (
    r"""(?s:b?(?:"(?P<double>(?>(?:\\.|[^"\\])*))"?|'(?P<single>(?>(?:\\.|[^'\\])*))'?"""
    r"""|\\++["'](?P<escaped>(?>(?:[^\\"']|\\++(?!["']))*))(?:\\++["'])?))"""
)
_FIELD_VALUE = re.compile(rf"""\s*+(?:{_STRING}|(?P<number>-?\d[\w.+-]*+)|(?P<nested>[\[{{(])\s*+(?=b?[\\"'\[{{\d]))""")
_BRACKET = re.compile(rf"{_STRING}|(?P<opening>[\[{{(])|(?P<closing>[\]}})])")


class Span(NamedTuple):
    """The place of a secret in a text."""

    start: int
    end: int
    quote: str = ""
    """The quote that its mask needs, so that JSON stays valid."""


def find(text: str) -> list[Span]:
    """Return the secrets of a text by their position. They may overlap."""
    lower = text.encode("ascii", "replace").decode().lower()  # with the same length
    spans = [*_find_named(text, lower), *(Span(*span) for span in command_passwords.find(text))]
    if "bearer" in lower or "basic" in lower or "digest" in lower:
        spans += _find_credentials(text)
    if "://" in text:
        spans += _find_in_urls(text)
    if "PRIVATE KEY" in text:
        spans += (Span(*key.span("value")) for key in _PRIVATE_KEY.finditer(text))
    return sorted(span for span in spans if not _is_harmless(text[span.start : span.end]))


def _is_harmless(value: str) -> bool:
    value = value[:MAX_JUDGED]
    return bool(_HARMLESS.match(value) or (_PATH.match(value) and not random_parts.is_random(value)))


def _find_in_urls(text: str) -> Iterator[Span]:
    for login in _LOGIN.finditer(text):
        if login["password"] is None:
            is_web = text.endswith(("http", "https"), 0, login.start())
            is_secret = is_web or not _WORDS.fullmatch(login["value"])  # unlike the user in `ssh://git@`
        else:
            is_secret = not _is_harmless(login["password"]) or random_parts.is_random(login["user"])
        if is_secret:
            yield Span(*login.span("value"))
    yield from (Span(*hook.span("value")) for hook in _HOOK.finditer(text))
    for url, parts in random_parts.find_parts(text):
        path = url[0].partition("?")[0]
        if word := _BEFORE_KEY.search(path):
            yield from (Span(*part.span()) for part in parts if word.end() <= part.start() - url.start() < len(path))


def _find_credentials(text: str) -> Iterator[Span]:
    """Yield the words after `Bearer`, `Basic` or `Digest`, except in ordinary language such as `Basic plan`."""
    for found in _CREDENTIAL.finditer(text):
        # Basic and Digest have fixed encodings, but any word can be a bearer token
        is_token = found["bearer"] and not _SHORT_WORD_IN_SENTENCE.match(text, found.start("value"))
        if is_token or (found["value"].isascii() and not _WORDS.fullmatch(found["value"])):
            yield Span(*found.span("value"))


def _find_named(text: str, lower: str) -> Iterator[Span]:
    """Yield the value after each secret name. Other values may contain further names, as URLs do."""
    present = [keyword for keyword in secret_names.KEYWORDS if keyword in lower]
    position = 0
    for end in sorted(found.end() for keyword in present for found in re.finditer(re.escape(keyword), lower)):
        if end <= position or not (sign := _SIGN.match(text, end)):
            continue
        position = sign.start("all")
        head = text[max(0, end - MAX_NAME) : end]
        name = head[len(head.rstrip(_NAME_CHARACTERS)) :] + text[end:position]
        if span := _find_value(text, name, sign):
            yield span
            position = span.end


def _find_value(text: str, name: str, sign: re.Match[str]) -> Span | None:
    """Return the secret that follows a name and its sign, if there is one."""
    previous = text[max(0, sign.start("all") - len(name) - 1)]
    if sign["quote"]:
        return _find_field(text, name, sign) if sign["sign"] in {":", "=>"} else None
    pattern = _VALUE
    if sign["all"] == "=" and previous in {"?", "&", "#"}:
        pattern = _QUERY_VALUE
    elif sign["sign"] == ":" and _HEADER_NAME.fullmatch(name):
        pattern = _HEADER_VALUE
    elif sign["all"] == ">" and previous == "<":
        pattern = _ELEMENT_VALUE
    beginning = pattern.match(text, sign.end(), sign.end() + MAX_JUDGED)
    if beginning is None or _is_harmless(value := beginning["value"]):
        return None
    if pattern is _QUERY_VALUE and name.lower().endswith(("_key", "code")):
        is_secret = name != "code" or random_parts.is_random(value)
    else:
        is_secret = secret_names.is_secret(name, value) and (
            pattern is not _VALUE or _is_assigned(name, sign, beginning)
        )
    whole = is_secret and pattern.match(text, sign.end())
    return Span(*whole.span("value")) if whole else None


def _is_assigned(name: str, sign: re.Match[str], found: re.Match[str]) -> bool:
    """Return whether a word is the value of the name before it, and not the next word of a sentence or command."""
    value, text = found["value"], found.string
    if name.startswith("-") and name.endswith("-key") and not re.search("api|secret|access", name):
        return len(value) >= random_parts.MIN_LENGTH and "/" not in value and value[0] != "-"  # unlike `sort --key=2`
    if sign["all"] == "=":
        return True
    if sign["all"].isspace() and _OPTION.match(name):
        return value[0] != "-" and (secret_names.ends_with_secret(name) or random_parts.is_random(value))
    if sign["sign"] in {":", "=", "=>"} and sign["after"] and secret_names.ends_with_secret(name):
        start = sign.start("all") - len(name)
        begins_line = f"\n{text[max(0, start - MAX_NAME) : start]}".rstrip(" \t-").endswith("\n")
        if value[0] in "'\"" or (begins_line and _END_OF_LINE.match(text, found.end())):
            return len(value) > len("'<'")  # a parser's "unexpected token"
    elif not (sign["all"] and re.fullmatch("(?i)passw(?:or)?d|passphrase|pw", name)):
        return False
    return _GENERATED.match(value) is not None


def _find_field(text: str, name: str, sign: re.Match[str]) -> Span | None:
    """Return the secret value of an item in JSON or in a printed dictionary."""
    beginning = _FIELD_VALUE.match(text, sign.end(), sign.end() + MAX_JUDGED)
    if beginning is None or not secret_names.is_secret(name, beginning[beginning.lastgroup or 0]):
        return None
    found = _FIELD_VALUE.match(text, sign.end()) or beginning
    start, end = found.span(found.lastgroup or 0)
    if found["nested"]:
        return Span(start, _find_closing(text, start), sign["quote"])
    return Span(start, end, sign["quote"] if found["number"] else "")


def _find_closing(text: str, start: int) -> int:
    """Return the end of the brackets that open at `start`, or of the text if that was cut inside of them."""
    depth = 0
    for bracket in _BRACKET.finditer(text, start):
        depth += bool(bracket["opening"]) - bool(bracket["closing"])
        if depth == 0:
            return bracket.end()
    return len(text)

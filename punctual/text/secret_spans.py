"""Finds the parts of a text that look secret: in a URL, a command, a header, an error or a printed dictionary.

Clients choose the texts, so each search must take linear time. Repeated groups are atomic instead of possessive,
because Python before 3.11.5 loses its position in a possessive group.
"""

import re
from collections.abc import Iterator

from punctual.text import command_passwords, harmless_values, named_secrets, random_parts
from punctual.text.command_passwords import PLAIN
from punctual.text.named_secrets import Span

_LOGIN = re.compile(
    r"""://(?P<value>(?P<user>[^\s/?#:@"]*+)"""
    r"""(?::(?!\d++[/?#…])(?P<password>[^\s/?#"]{1,2000}(?=[@…])|[^\s@"]{1,200}+(?=@))|[^\s/?#"]{0,2000}(?=@)))"""
)
"""The login of a URL. A password may have @ or /, and a shortened text ends with …"""

_HOOK = re.compile(
    r"(?:(?<![\w.-])hooks?\.[\w.-]++/[\w-]++/|discord\.com/api/webhooks/|api\.telegram\.org/bot"
    r"|/services/T\w++/B\w++/|/api/webhooks/\d{17,}+/|/bot\d++:)(?P<value>[\w:/-]++)"
)
"""The secret path of a chat service. Errors often quote it without its host."""

_BEFORE_KEY = re.compile(r"(?i)(?<![a-z])(?:(?:web)?hook|ping|cron|token|key|secret|trigger|push|heartbeat|nosnch)")
"""A word after which the random parts of a URL are keys. Elsewhere they are usually IDs, which a reader needs."""

_PRIVATE_KEY = re.compile(
    r"-----BEGIN [A-Z ]{0,20}PRIVATE KEY[A-Z ]{0,6}-----(?>(?:\s|\\n)*)(?P<value>(?>(?:[^-]|-(?!--))+))"
)

_CREDENTIAL = re.compile(
    rf"\b(?:(?P<bearer>bearer)\s++|(?:basic|digest)[ \t]++)(?!error=|realm=)(?P<value>(?>{PLAIN}+))", re.IGNORECASE
)
_BETWEEN_ITEMS = re.compile(r"""['"], ['"](?![\w-]++['"]:)|[\[(]['"]|['"][\])]""")
_SHORT_WORD_IN_SENTENCE = re.compile(r"[^\W\d_]{1,3} [^\W\d_]")
_WORDS = re.compile(r"\W*+(?>(?:(?:[A-Z]?[a-z]{1,20}+|[A-Z]{1,20}+|\d++)(?:[-_./',]|(?!\w)))*)\W*+")


def find(text: str, *, keeps_users: bool = False) -> list[Span]:
    """Return the secrets of a text by their position. They may overlap. A URL's user counts unless `keeps_users`."""
    lower = text.encode("ascii", "replace").decode().lower()  # with the same length
    words = [Span(*span) for span in command_passwords.find(text)]
    if "bearer" in lower or "basic" in lower or "digest" in lower:
        words += _find_credentials(text)
    spans = [span for span in words if not harmless_values.is_harmless(text[span.start : span.end])]
    spans += named_secrets.find(text, lower)
    if "', '-" in text or '", "-' in text:
        spans += _find_in_printed_list(text, lower)
    if "://" in text:
        spans += _find_logins(text, keeps_users=keeps_users)
    if "/" in text:
        spans += _find_in_paths(text)
    if "PRIVATE KEY" in text:
        spans += (Span(*key.span("value")) for key in _PRIVATE_KEY.finditer(text))
    return sorted(span for span in spans if not harmless_values.is_stand_in(text[span.start : span.end]))


def _find_in_printed_list(text: str, lower: str) -> Iterator[Span]:
    """Yield the passwords of a command that is printed as a list, as in the errors of `subprocess`."""
    command = _BETWEEN_ITEMS.sub(lambda found: " " * len(found[0]), text)
    for span in (*(Span(*span) for span in command_passwords.find(command)), *named_secrets.find(command, lower)):
        value = text[span.start : span.end]
        if value == command[span.start : span.end] and not span.quote and not harmless_values.is_harmless(value):
            yield span


def _find_logins(text: str, *, keeps_users: bool) -> Iterator[Span]:
    for login in _LOGIN.finditer(text):
        password = login["password"]
        if password is None:
            is_web = text.endswith(("http", "https"), 0, login.start())
            if (is_web or not _WORDS.fullmatch(login["value"])) and not harmless_values.is_variable(login["value"]):
                yield Span(*login.span("value"))  # a token, unlike the user in `ssh://git@`
        elif random_parts.is_random(login["user"]):
            yield Span(*login.span("value"))
        elif not harmless_values.is_stand_in(password) and not harmless_values.is_variable(password):
            yield Span(*login.span("password" if keeps_users else "value"))


def _find_in_paths(text: str) -> Iterator[Span]:
    if "hook" in text or "/bot" in text:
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

"""Finds known secrets in texts, also in base64 and with the escapes of URLs, JSON, HTML or MIME."""

import base64
import html
import json
import re
from collections import defaultdict
from collections.abc import Iterable, Iterator
from functools import cache
from urllib.parse import quote

from app import settings
from app.redaction import MASK
from app.settings.own_secrets import Secret

MAX_ESCAPE = 19
"""Maximum length of an escaped character."""

MIN_LINE_LENGTH = settings.TASK_SECRET_LENGTH[0]
"""Characters from which a line of a secret counts as a secret."""

HEAD_LENGTH = 4
"""Characters of a secret that a text rarely ends with by chance."""


class Search:
    """Some secrets in all their forms. Expressions are slow, so each is only built and used if its form may occur."""

    def __init__(self, secrets: Iterable[Secret]) -> None:
        self.plain = set(secrets)
        self.forms = {form for secret in self.plain for form in _forms(secret)}
        self.by_required_text: dict[str, list[Secret]] = defaultdict(list)
        """The forms by their longest part that no escape changes."""
        for form in self.forms:
            self.by_required_text[max(re.split("[^A-Za-z0-9]", _whole(form)), key=len)].append(form)
        self.max_length = MAX_ESCAPE * max((len(_whole(secret)) for secret in self.plain), default=0)
        """The most characters that a secret can have in a text, with all escapes."""

    def mask(self, text: str, start: int = 0, end: int | None = None) -> str:
        """Return a slice of a text with masks. A secret that the slice cuts in two is masked too."""
        if end is None:
            end = len(text)
        pieces: list[str] = []
        for match in self._matches(text):
            first, last = match.span("secret")
            if first >= end or last <= start:
                continue
            if first > start or not pieces:  # adjacent secrets share a mask
                pieces += [text[start:first], MASK]
            start = last
        return "".join(pieces) + text[start:end]

    def safe_end(self, text: str) -> int:
        """Return a position that is inside no secret, if the text may begin and end inside of one."""
        end = max(0, len(text) - self.max_length)
        for match in self._matches(text):
            if match.start() < end < match.end():
                end = match.end()
        return end

    def open_end(self, text: str) -> int:
        """Return the position from which the end of a text could begin a secret, or else the length of the text."""
        start = len(text)
        earliest = max(text.rfind("\n") + 1, len(text) - self.max_length)
        if earliest == len(text):
            return start
        for form in self.forms:
            whole = _whole(form)
            if _beginning(whole[:HEAD_LENGTH]).search(text, earliest):
                found = _beginning(whole, r"\Z").search(text, earliest)
                start = min(start, found.start()) if found else start
        if start < len(text):
            for match in reversed(self._matches(text)):
                if match.start() < start < match.end():
                    start = match.start()
        return start

    def _matches(self, text: str) -> list[re.Match[str]]:
        matches: list[re.Match[str]] = []
        for required_text in filter(text.__contains__, self.by_required_text):
            for form in self.by_required_text[required_text]:
                matches += _pattern(form).finditer(text)
        return sorted(matches, key=lambda match: match.start("secret"))


class MaskedStream:
    """Masks a text that arrives in pieces. It holds back only an end that could begin a secret."""

    def __init__(self, search: Search) -> None:
        self.search = search
        self.rest = ""
        """The end that could begin a secret."""
        self.shown = 0
        """Characters of `rest` that were not held back."""

    @property
    def held(self) -> str:
        return self.rest[self.shown :]

    def add(self, text: str, *, is_last: bool = False) -> str:
        """Return the text that can be shown now."""
        text, shown = self.rest + text, self.shown
        start = len(text) if is_last else self.search.open_end(text)
        end = len(text) if self._is_chance(text, start) else max(start, shown)
        self.rest, self.shown = text[start:], end - start
        return self.search.mask(text, shown, end) if end > shown else ""

    def _is_chance(self, text: str, start: int) -> bool:
        """Return whether an open end is too short to hold back. Most letters begin some secret in some encoding."""
        end = text[start:]
        if len(end) >= HEAD_LENGTH:
            return False
        if not end or text[start - 1 : start].isalnum():
            return True
        return not any(secret.text.startswith(end) for secret in self.search.plain if not secret.before)


def _whole(secret: Secret) -> str:
    return secret.before + secret.text + secret.after


def _forms(secret: Secret) -> Iterator[Secret]:
    """Yield the forms of a secret. Its lines count as secrets, because outputs are stored line by line."""
    if secret.before:
        yield secret
        return
    lines = {line for line in (secret.text, *secret.text.splitlines()) if len(line) >= MIN_LINE_LENGTH}
    # many servers read the bytes of a header like this
    lines |= {line.encode(errors="replace").decode("latin-1") for line in lines}
    for line in lines:
        yield secret._replace(text=line)
        yield from map(Secret, _base64(line.encode(errors="replace")))


def _base64(value: bytes) -> Iterator[str]:
    """Yield the forms that a value has within a longer text in base64. They depend on the number of bytes before it."""
    for encode in (base64.b64encode, base64.urlsafe_b64encode):
        for offset in range(3):
            text = encode(bytes(offset) + value).decode()
            # leave out characters that also depend on the bytes around the value
            yield text[-(-offset * 8 // 6) : (offset + len(value)) * 8 // 6]


@cache
def _pattern(form: Secret) -> re.Pattern[str]:
    before, text, after = ("".join(map(_escaped, each)) for each in (form.before, form.text, form.after))
    boundary = r"(?!/?[\w-])" if form.is_whole else ""
    return re.compile(f"{before}(?P<secret>{text}){after}{boundary}")


@cache
def _beginning(form: str, suffix: str = "") -> re.Pattern[str]:
    """Return an expression for a form, or for any beginning of it at the end of a text."""
    first, *others = map(_escaped_or_cut, form)
    return re.compile(first + "".join(rf"(?:{each}|\Z)" for each in others) + suffix)


def _escaped(character: str) -> str:
    if character.isascii() and character.isalnum():
        return character
    return rf"\\{{0,3}}{_any_of(_escapes(character))}"


def _escaped_or_cut(character: str) -> str:
    """Return an expression that also matches the beginning of an escape at the end of a text."""
    if character.isascii() and character.isalnum():
        return character
    beginnings = {"\\"} | {escape[:length] for escape in _escapes(character) for length in range(1, len(escape))}
    return rf"(?:{_escaped(character)}|\\{{0,3}}{_any_of(beginnings)}\Z)"


def _escapes(character: str) -> set[str]:
    """Return a character as URLs, JSON, HTML, MIME headers and quoted texts write it."""
    in_json, in_url = json.dumps(character)[1:-1], quote(character, safe="", errors="replace")
    forms = {character, in_json, html.escape(character), in_url}
    forms.add(quote(in_json, safe=""))  # `{{json:secret.NAME}}` in a URL
    forms.add(in_url.replace("%", "="))  # quoted-printable
    if character == " ":
        forms |= {"+", "_"}
    return forms


def _any_of(texts: set[str]) -> str:
    return f"(?i:{'|'.join(map(re.escape, sorted(texts, key=len, reverse=True)))})"

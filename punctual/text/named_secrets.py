"""Finds the values that follow a secret name: in pairs, options, headers, JSON and printed dictionaries."""

import re
from collections.abc import Iterator
from string import ascii_letters, digits
from typing import NamedTuple

from punctual.text import harmless_values, random_parts, secret_names
from punctual.text.command_passwords import PLAIN, VALUE
from punctual.text.harmless_values import MAX_JUDGED, SCHEMES

MAX_NAME = 64
"""Characters that are read before the end of a name's keyword."""

_NAME_CHARACTERS = f"{ascii_letters}{digits}_.-"

_SIGN = re.compile(
    r"""[\w.%\]-]*+(?:\[\])?(?P<all>(?P<quote>\\*+["'])?[ \t]*+(?P<sign>=>|[:=>]|is |)(?P<after>[ \t]*+))"""
)
"""The rest of a name, and the text between it and its value."""

_VALUE = re.compile(VALUE)
_QUERY_VALUE = re.compile(rf"(?P<value>(?>(?:(?![&#]){PLAIN})+))")
_ELEMENT_VALUE = re.compile(r"(?P<value>[^<>\n]++)")

_HEADER_NAME = re.compile(r"(?i:(?:proxy-)?authorization|(?:set-)?cookie|x-.*|api-?key)|[A-Z]\w*+(?>(?:-[A-Z]\w*+)+)")
_HEADER_OPTION = re.compile(r"""(?:-H|--header=?)\s*+\\?["']?\Z""")
_HEADER_VALUES = {
    quote: re.compile(rf"(?>{SCHEMES}?)(?P<value>{value})")
    for quote, value in {
        "'": r"[^'\n]++",
        '"': r'[^"\\\n]++',
        "": rf"""(?:[A-Za-z-]{{2,24}}+ (?=\S*?[\d=_.A-Z]))?(?>{PLAIN}+)"?(?>(?:[;,] [\w.-]++="?(?>{PLAIN}+)"?)*)""",
    }.items()
}
"""The value of a header, by the quote before the header. Without one, it may have a scheme, or several pairs."""

_OPTION = re.compile("-(?!p(?!ass|w|rivate|roxy))")
"""The start of an option's name. In `-pMySecret`, the rest is a password."""

_GENERATED = re.compile(r"(?=.*[A-Za-z])(?=.*[\d!#%*+@^]).{6,}")
"""A word that is no ordinary language."""

_END_OF_LINE = re.compile(r"[ \t\r]*+(?:\n|\Z)")
_STRING = (
    r"""[bu]?(?:"(?P<double>(?>(?:\\.|\n |[^"\\\n])*))"?|'(?P<single>(?>(?:\\.|[^'\\\n])*))'?"""
    r"""|(?<!\\)\\++["'](?P<escaped>(?>(?:[^\\"'\n]|\\++(?!["']))*))(?:\\++["'])?)"""
)
_FIELD_VALUE = re.compile(
    rf"""\s*+(?:{_STRING}|(?P<number>-?\d[\w.+-]*+)|(?P<nested>[\[{{(]\s*+(?=b?[\\"'\[{{\d])|\[?\w++\())"""
)
_BRACKET = re.compile(rf"{_STRING}|(?P<opening>[\[{{(])|(?P<closing>[\]}})])|(?P<next_line>\n(?=\w))")
_REMARK = re.compile(r"""\[?\s*+["']?[A-Z][a-z]++(?: [a-z\d,]++){2,20}\.(?:["']|$)""")
"""A sentence, as in the errors of a form: `{"password": ["This field is required."]}`."""

_FIGURES = re.compile(r"""\{(?>(?:\s*+["']\w++["']: [\d.]++,?)+)\s*+\}""")
_LOOKUP_KEY = re.compile(r"[^/.]*+[/.].*|[A-Z]++-\d++|[A-Za-z]{2,5}+,?")


class Span(NamedTuple):
    """The place of a secret in a text."""

    start: int
    end: int
    quote: str = ""
    """The quote that its mask needs, so that JSON stays valid."""


def find(text: str, lower: str) -> Iterator[Span]:
    """Yield the value after each secret name. Other values may contain further names, as URLs do."""
    present = [keyword for keyword in secret_names.KEYWORDS if keyword in lower]
    position = 0
    for end in sorted(found.end() for keyword in present for found in re.finditer(re.escape(keyword), lower)):
        if end <= position or not (sign := _SIGN.match(text, end)):
            continue
        position = sign.start("all")
        head = text[max(0, end - MAX_NAME) : end]
        before = head.rstrip(_NAME_CHARACTERS)
        name = head[len(before) :] + text[end:position]
        if sign["quote"] and sign["sign"] in {":", "=>"}:
            span = _find_field(name, sign)
        else:
            span = _find_value(before, name, sign) if sign["all"] and not sign["quote"] else None
        if span:
            yield span
            position = span.end


def _find_value(before: str, name: str, sign: re.Match[str]) -> Span | None:
    pattern = _VALUE
    if sign["all"] == "=" and before.endswith(("?", "&", "#")):
        pattern = _QUERY_VALUE
    elif sign["sign"] == ":" and (_HEADER_NAME.fullmatch(name) or _HEADER_OPTION.search(before)):
        pattern = _HEADER_VALUES.get(before[-1:], _HEADER_VALUES[""])
    elif sign["all"] == ">" and before.endswith("<"):
        pattern = _ELEMENT_VALUE
    beginning = pattern.match(sign.string, sign.end(), sign.end() + MAX_JUDGED)
    if beginning is None or harmless_values.is_harmless(value := beginning["value"]):
        return None
    if _is_lookup_key(name, value):
        return None
    if pattern is _QUERY_VALUE and name.lower().endswith(("_key", "code")):
        if name == "code" and not random_parts.is_random(value):
            return None
    elif not secret_names.is_secret(name, value):
        return None
    if pattern is _VALUE and not _is_assigned(before, name, sign, beginning):
        return None
    return Span(*(pattern.match(sign.string, sign.end()) or beginning).span("value"))


def _is_assigned(before: str, name: str, sign: re.Match[str], found: re.Match[str]) -> bool:
    """Return whether a word is the value of the name before it, and not the next word of a sentence or command."""
    value = found["value"]
    is_random = random_parts.is_random(value)
    if name.startswith("-") and name.endswith("-key") and not re.search("api|secret|access", name):
        is_long = len(value) >= random_parts.MIN_LENGTH and "/" not in value  # unlike `sort --key=2`
        return value[0] != "-" and (is_long or is_random)
    if sign["all"].startswith("=") and sign["sign"] == "=":  # unlike an empty variable, or a call in a traceback
        return not sign["after"] and value not in {f"{name},", f"{name})"}
    is_about_secret = secret_names.ends_with_secret(name) and not before.endswith("nexpected ")
    if sign["all"].isspace() and _OPTION.match(name):
        return is_random or (is_about_secret and value[0] != "-")
    if sign["sign"] in {":", "=", "=>"} and (sign["after"] or is_random) and is_about_secret:
        begins_line = f"\n{before}".rstrip(" \t-").endswith("\n")
        if value[0] in "'\"" or (begins_line and _END_OF_LINE.match(found.string, found.end())):
            return True
    elif not re.fullmatch(r"(?i)passw(?:or)?d|passphrase|pw|aws_secret_access_key", name):
        return False
    return _GENERATED.match(value) is not None


def _find_field(name: str, sign: re.Match[str]) -> Span | None:
    """Return the secret value of an item in JSON or in a printed dictionary."""
    text = sign.string
    beginning = _FIELD_VALUE.match(text, sign.end(), sign.end() + MAX_JUDGED)
    if beginning is None:
        return None
    kind = beginning.lastgroup or ""
    start = beginning.start(kind)
    value = text[start : start + MAX_JUDGED] if kind == "nested" else beginning[kind]
    if not secret_names.is_secret(name, value) or _is_ordinary_field(name, value):
        return None
    if kind == "nested":
        return Span(start, _find_closing(text, start), sign["quote"])
    end = (_FIELD_VALUE.match(text, sign.end()) or beginning).end(kind)
    return Span(start, end, sign["quote"] if kind == "number" else "")


def _is_ordinary_field(name: str, value: str) -> bool:
    if harmless_values.is_stand_in(value) or _REMARK.match(value):
        return True
    if _is_lookup_key(name, value):
        return True
    is_variable = re.fullmatch(r"""['"]*+\$\{?[A-Z_][A-Z\d_]*+\}?['"]*+""", value)  # in the JSON of a script
    return bool(is_variable or (secret_names.is_counted(name) and _FIGURES.match(value)))


def _is_lookup_key(name: str, value: str) -> bool:
    """Return whether `key` names a file, a ticket or a column."""
    return name.lower() == "key" and _LOOKUP_KEY.fullmatch(value) is not None and not random_parts.is_random(value)


def _find_closing(text: str, start: int) -> int:
    """Return the end of the brackets that open at `start`. If they were cut, the next unindented line ends them."""
    depth = 0
    for bracket in _BRACKET.finditer(text, start):
        if bracket["next_line"]:
            return bracket.start()
        depth += bool(bracket["opening"]) - bool(bracket["closing"])
        if depth == 0:
            return bracket.end()
    return len(text)

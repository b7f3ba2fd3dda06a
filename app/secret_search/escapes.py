"""How URLs, JSON, HTML, MIME, shells and base64 write a secret: as an expression, or for a long one as texts."""

import base64
import html
import json
import re
from collections.abc import Iterator
from functools import cache
from urllib.parse import quote, quote_plus

from app.secret_search.skeletons import Span
from app.settings.own_secrets import Secret

MAX_ESCAPE = 19
"""Maximum length of an escaped character."""

MAX_LENGTH = 256
"""Characters up to which a secret has one expression. A longer one would be slow to compile and to apply."""

SECTION_LENGTH = 32
"""Characters of a longer secret in each of its expressions. Each is compiled only if the previous one matches."""

_QUOTING = "\\'\""
_UNIT = re.compile(r"""[\\'"]++|.""", re.DOTALL)
_BACKSLASH = r"(?:\\|%5[Cc])"
_CUT_ESCAPE = rf"""(?:[\\%&='"][\\%&='"#;\w]{{0,{MAX_ESCAPE}}}+)?\Z"""
_PERCENT_ESCAPE = re.compile(r"%[0-9A-F]{2}")
_compile = cache(re.compile)
_PARSED_JSON = re.compile(r"[\[{]++'")


def find(form: Secret, text: str) -> Iterator[Span]:
    """Yield the places of a secret with any mix of escapes."""
    if len(form.text) <= MAX_LENGTH:
        yield from (match.span("secret") for match in _pattern(form).finditer(text))
        return
    if form.text in text:
        yield from (match.span() for match in re.finditer(re.escape(form.text), text))
    if not form.text[:SECTION_LENGTH].strip(_QUOTING):  # the search for a long run would take quadratic time
        return
    sections = _sections(form.text)
    end = 0
    while head := _compile(sections[0]).search(text, end):
        end = head.end()
        if _PARSED_JSON.match(head[0]):  # only its secret fields are masked
            continue
        for section in sections[1:]:
            if not (match := _compile(section).match(text, end)):
                break
            end = match.end()
        else:
            yield head.start(), end


@cache
def _sections(text: str) -> list[str]:
    units = [expression for _, expression in _units(text)]
    return ["".join(units[start : start + SECTION_LENGTH]) for start in range(0, len(units), SECTION_LENGTH)]


@cache
def _pattern(form: Secret) -> re.Pattern[str]:
    before, text, after = ("".join(_sections(each)) for each in (form.before, form.text, form.after))
    boundary = r"(?!/?[\w-])" if form.is_whole else ""
    return re.compile(f"{before}(?P<secret>{text}){after}{boundary}")


@cache
def beginning(text: str, suffix: str = "") -> re.Pattern[str]:
    """Return an expression for a text, or for any beginning of it at the end of the searched text."""
    if len(text) > MAX_LENGTH:
        return re.compile(f"{re.escape(text[:MAX_ESCAPE])}|{beginning(text[:MAX_ESCAPE], suffix).pattern}")
    units = []
    for unit, expression in _units(text):
        cut = r"\Z" if unit.isascii() and unit.isalnum() else _CUT_ESCAPE
        units.append(f"(?:{expression}|{cut})")
    if text[0].isascii() and text[0].isalnum():
        units[0] = text[0]  # a literal start makes the search fast
    return re.compile("".join(units) + suffix)


def max_length(text: str) -> int:
    """Return the most characters that the expressions for a text match."""
    return len(text) if len(text) > MAX_LENGTH else MAX_ESCAPE * len(text)


def spellings(text: str) -> set[str]:
    """Return a text as the usual encoders write it. An encoder that only adds punctuation is left out."""
    in_json = json.dumps(text)[1:-1]
    in_urls = {quote(each, safe=safe, errors="replace") for each in (text, in_json) for safe in ("", "/", "!'()*")}
    in_urls.add(quote_plus(text, errors="replace"))
    in_urls |= {_PERCENT_ESCAPE.sub(lambda escape: escape[0].lower(), each) for each in in_urls}
    return {text, in_json, json.dumps(text, ensure_ascii=False)[1:-1], html.escape(text), *in_urls}


def in_base64(value: bytes) -> Iterator[str]:
    """Yield the forms that a value has within a longer text in base64. They depend on the number of bytes before it."""
    for offset in range(3):
        text = base64.b64encode(bytes(offset) + value).decode()
        # leave out characters that also depend on the bytes around the value
        yield text[-(-offset * 8 // 6) : (offset + len(value)) * 8 // 6]


def _units(text: str) -> Iterator[tuple[str, str]]:
    """Yield each character, and each run of quotes and backslashes, with its expression.

    Atomic groups prevent backtracking into a run, because possessive groups match wrongly before Python 3.11.5.
    """
    quoting = f"(?:{'|'.join(map(_any_escape, _QUOTING))})"
    for match in _UNIT.finditer(text):
        unit = match[0]
        if unit.isascii() and unit.isalnum():
            yield unit, unit
        elif unit[0] in _QUOTING:  # each level of quoting adds more of them, as in '\'' and '"'"'
            run = f"{quoting}{{{len(unit)},{len(unit) * MAX_ESCAPE}}}"
            is_continued = _compile(quoting).match(text, match.end())  # by the secret's own text, such as %22
            yield unit, f"{run}?" if is_continued else f"(?>{run})"
        else:
            backslash = r"\\" if unit == "%" else _BACKSLASH  # %5C may be the secret's own text
            yield unit, f"(?>{backslash}{{0,4}}){_any_escape(unit)}"


@cache
def _any_escape(character: str) -> str:
    data, code = character.encode(errors="replace"), ord(character)
    in_url = "".join(f"%{byte:02X}" for byte in data)
    texts = {character, html.escape(character), f"&#{code};", in_url, in_url.replace("%", "=")}  # = is MIME's sign
    if character == " ":
        texts |= {"+", "_"}
    options = [re.escape(text) for text in sorted(texts, key=len, reverse=True)]
    in_literals = {json.dumps(character)[1:-1], f"\\u{code:04x}", "".join(f"\\x{byte:02x}" for byte in data)}
    in_literals.add("".join(f"\\{byte:03o}" for byte in data))
    # the expression before this one has matched the first backslash
    rests = sorted(text[1:] for text in in_literals if text[1:2].isalnum())
    options += (r"(?<=[\\C])" + rest.replace("\\", f"{_BACKSLASH}{{1,4}}") for rest in rests)
    return f"(?i:{'|'.join(options)})"

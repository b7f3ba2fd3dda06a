"""Finds known secrets in texts, also if they are encoded, quoted, wrapped or shortened.

Expressions find any mix of `escapes`. Wrapped secrets, base64 and pieces are found by their `skeletons`.
"""

import re
from collections import defaultdict
from collections.abc import Iterable, Iterator
from typing import NamedTuple

from app import settings
from app.redaction import MASK
from app.secret_search import escapes, randomness, skeletons
from app.secret_search.skeletons import GRAM, Span
from app.settings.own_secrets import Secret

MIN_LINE_LENGTH = settings.TASK_SECRET_LENGTH[0]
"""Characters from which a line of a secret counts as a secret."""

MIN_SKELETON = 40
"""Letters and digits that identify a secret without its punctuation."""

MAX_UNINDEXED = 64
"""Number of expressions up to which a search for each is faster than making a skeleton."""

HEAD_LENGTH = 4
"""Characters of a secret that a text rarely ends with by chance."""

_RUN = re.compile(r"[A-Za-z0-9]+")
_KEY_LINE = re.compile(r"[A-Za-z0-9+/=]{60,}")


class _Long(NamedTuple):
    """A form that is found by its skeleton, with the punctuation at its ends."""

    skeleton: bytes
    before: str = ""
    after: str = ""
    is_compound: bool = False
    """Whether ordinary text may begin it. Then a stream holds back no finished line."""


class Search:
    """Some secrets in all their forms. Data is searched without `finds_pieces`, because a mask would corrupt it."""

    def __init__(self, secrets: Iterable[Secret], *, finds_pieces: bool) -> None:
        self.plain = set(secrets)
        forms = {form for secret in self.plain for form in _forms(secret, may_wrap=finds_pieces)}
        self.required = {form: _required_text(form) for form in forms if isinstance(form, Secret)}
        """The forms that have an expression, each with its longest part that no escape changes."""
        long = {form: form.skeleton for form in forms if isinstance(form, _Long)}
        self.uses_skeletons = finds_pieces or bool(long) or len(forms) > MAX_UNINDEXED
        short = {form: text.encode() if self.uses_skeletons else b"" for form, text in self.required.items()}
        self.index = skeletons.Index(long | short)
        self.pieces = skeletons.Pieces(_random_skeletons(self.plain) if finds_pieces else ())
        self.heads = {skeleton[:length] for skeleton in long.values() for length in range(HEAD_LENGTH, GRAM)}
        texts = {_whole(form) for form in self.required if not _has_long_skeleton(form.text)}
        texts |= {secret.text[: 2 * GRAM] for secret in self.plain if len(secret.text) > escapes.MAX_LENGTH}
        self.by_head: dict[str, list[str]] = defaultdict(list)
        """The texts whose beginnings an expression finds."""
        for text in texts:
            self.by_head[text[:HEAD_LENGTH]].append(text)
        lengths = map(escapes.max_length, texts)
        self.max_length = max([*lengths, *(3 * len(skeleton) for skeleton in long.values())], default=0)
        """The most characters that a secret can have in a text, with all escapes."""

    def mask(self, text: str, length: int | None = None) -> str:
        """Return a text with masks. `length` truncates it. A secret that this cuts in two is masked too."""
        spans = self.find(text, skeletons.of(text) if self.uses_skeletons else b"")
        if not spans:
            return text[:length]
        return replace(text, spans, 0, len(text) if length is None else length)

    def safe_end(self, text: str) -> int:
        """Return a position that is inside no secret, if the text may begin and end inside of one."""
        end = max(0, len(text) - self.max_length)
        for first, last in self.find(text, skeletons.of(text)):
            if first < end < last:
                end = last
        return end

    def find(self, text: str, skeleton: bytes) -> list[Span]:
        """Return the places of all secrets, in order. They may overlap."""
        spans: list[Span] = []
        found = [(start, end, _Long(b"")) for start, end in self.pieces.find(skeleton)]
        for form in self.index.select(skeleton):
            if isinstance(form, Secret):
                if self.required[form] in text:
                    spans += escapes.find(form, text)
                continue
            end = 0
            while (start := skeleton.find(form.skeleton, end)) >= 0:
                end = start + len(form.skeleton)
                found.append((start, end, form))
        if found:
            spans += _places(text, found)
        return sorted(spans)

    def is_harmless(self, text: str, skeleton: bytes) -> bool:
        """Return whether whole lines certainly neither contain nor begin a secret. It is the fast path of streams."""
        for form in self.index.select(skeleton):
            if not isinstance(form, Secret) or self.required[form] in text:
                return False
        return not self.pieces.may_contain(skeleton) and not self.pieces.open_length(skeleton)

    def open_end(self, text: str, skeleton: bytes) -> int:
        """Return the position from which the end of a text could begin a whole secret, or else its length."""
        start = len(text)
        is_unfinished = not text.endswith("\n")
        length = self._open_skeleton(skeleton, text[text.rfind("\n") + 1 :])
        if length:
            start = skeletons.position(text, len(skeleton) - length)
            if len(text) - start > self.max_length:
                start = len(text)
        if not is_unfinished:
            return start
        line_start = max(text.rfind("\n") + 1, len(text) - self.max_length)
        for head, wholes in self.by_head.items():
            if not escapes.beginning(head).search(text, line_start):
                continue
            for whole in wholes:
                earliest = max(line_start, len(text) - escapes.max_length(whole))
                if found := escapes.beginning(whole, r"\Z").search(text, earliest):
                    start = min(start, found.start())
        return start

    def _open_skeleton(self, skeleton: bytes, open_line: str) -> int:
        """Return the length of the longest end of a skeleton that begins a long form."""
        lengths = [0]
        if open_line:
            lengths += (length for length in range(HEAD_LENGTH, GRAM) if skeleton[-length:] in self.heads)
        for form in self.index.select(skeleton):
            if isinstance(form, Secret):
                continue
            head = form.skeleton[:GRAM]
            longest = len(form.skeleton) - 1
            if form.is_compound:
                longest = min(longest, len(skeletons.of(open_line)))
            start = skeleton.find(head, max(0, len(skeleton) - longest))
            while start >= 0 and not form.skeleton.startswith(memoryview(skeleton)[start:]):
                start = skeleton.find(head, start + 1)
            if start >= 0:
                lengths.append(len(skeleton) - start)
        return min(max(lengths), len(skeleton))


def replace(text: str, spans: list[Span], start: int, end: int) -> str:
    """Return a slice of a text with a mask for each span."""
    pieces: list[str] = []
    for first, last in spans:
        if first >= end or last <= start:
            continue
        if first > start or not pieces:  # adjacent secrets share a mask
            pieces += [text[start:first], MASK]
        start = last
    return "".join(pieces) + text[start:end]


def _places(text: str, found: list[tuple[int, int, _Long]]) -> Iterator[Span]:
    """Convert spans of the skeleton to spans of the text, with the punctuation at the ends of each form."""
    for span, (_, _, form) in zip(skeletons.locate(text, [each[:2] for each in found]), found, strict=True):
        first, last = span
        if form.before.endswith('"') and text.endswith("'", 0, first):
            continue  # a program has parsed the JSON, so only its secret fields are masked
        if text.endswith(form.before, 0, first):
            first -= len(form.before)
        if text.startswith(form.after, last):
            last += len(form.after)
        yield first, last


def _whole(secret: Secret) -> str:
    return secret.before + secret.text + secret.after


def _required_text(form: Secret) -> str:
    return str(max(_RUN.findall(_whole(form)), key=len, default=""))


def _forms(secret: Secret, *, may_wrap: bool) -> Iterator[Secret | _Long]:
    """Yield the forms of a secret. Its lines count as secrets, because outputs are stored line by line."""
    if secret.before:
        yield secret
        return
    lines = {line for line in (secret.text, *secret.text.splitlines()) if len(line) >= MIN_LINE_LENGTH}
    public = randomness.public_lines(secret.text)
    lines -= public
    # only as a line, because a public key has the same characters within its lines
    yield from (Secret(line, after="\n") for line in public if not randomness.SHARED_LINE.match(line))
    # many servers read the bytes of a header like this
    lines |= {line.encode(errors="replace").decode("latin-1") for line in lines}
    for line in lines:
        is_key_line = line != secret.text and _KEY_LINE.fullmatch(line)
        is_long = is_key_line or len(line) > escapes.MAX_LENGTH
        if is_long:
            for text in escapes.spellings(line):
                is_enough = len(skeletons.of(text)) >= MIN_SKELETON
                yield _long(text)._replace(is_compound=secret.is_compound) if is_enough else Secret(text)
        if not is_key_line:
            yield Secret(line, is_whole=secret.is_whole)
        for encoded in escapes.in_base64(line.encode(errors="replace")):
            if (may_wrap or is_long) and len(skeletons.of(encoded)) >= GRAM:
                yield from map(_long, escapes.spellings(encoded))
            else:
                yield from (Secret(encoded), Secret(encoded.replace("+", "-").replace("/", "_")))


def _has_long_skeleton(text: str) -> bool:
    return len(text) > escapes.MAX_LENGTH and len(skeletons.of(text)) >= MIN_SKELETON


def _long(text: str) -> _Long:
    runs = _RUN.split(text)
    return _Long(skeletons.of(text), runs[0], runs[-1])


def _random_skeletons(secrets: Iterable[Secret]) -> Iterator[bytes]:
    for secret in secrets:
        if secret.before or secret.is_compound:
            continue
        for part in randomness.find(secret.text):
            for text in (*escapes.spellings(part), *escapes.in_base64(part.encode(errors="replace"))):
                yield skeletons.of(text)

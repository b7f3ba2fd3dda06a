"""Searches the sections of the manual with SQLite's FTS5. Each web process builds its index at the first search."""

import importlib.util
import re
import threading
from collections.abc import Iterator
from functools import cache
from pathlib import Path
from typing import Any, NamedTuple

from markdown.extensions.toc import slugify, unique  # type: ignore[import-untyped]
from markupsafe import Markup, escape

DOCS = Path(__file__).parents[2] / "docs"

HAS_SQLITE = importlib.util.find_spec("_sqlite3") is not None
"""A Python that was built from source may lack it. Then only the search is missing."""

EXCLUDED = "search: {exclude: true}"
"""The front matter of a page that the site's search leaves out too."""

STOP_WORDS = frozenset({"a", "an", "the", "i", "my", "it", "is", "do", "how", "to", "of", "in", "that", "so"})
"""Words that a query ignores. "How do I" is rare in the manual, so it would rank each entry of the FAQ first."""

MAX_WORDS = 30
"""Further words of a query are ignored."""

_FENCE_OR_HEADING = re.compile(r"^```.*?^```$|^#+ (?P<heading>[^\n]+)$", re.MULTILINE | re.DOTALL)
_LINK = re.compile(r"!?\[([^\[\]]*)\]\([^()]*\)")
_MARKUP = re.compile(r"^```mermaid.*?^```$|```\w*|<!--.*?-->|^\|[-:| ]+$|\*\*|[`|]", re.MULTILINE | re.DOTALL)
_MATCH = re.compile("\x02(.*?)\x03")
_LOCK = threading.Lock()


class Hit(NamedTuple):
    """A section that matches a query."""

    file: str
    anchor: str
    title: str
    """The title of its page."""
    heading: str
    excerpt: Markup


def find(query: str, limit: int) -> list[Hit]:
    """Return the sections that contain any word of a query, best first."""
    words = [word for word in re.findall(r"\w+", query.lower()) if word not in STOP_WORDS][:MAX_WORDS]
    if not words or not HAS_SQLITE:
        return []
    any_word = " OR ".join(f'"{word}"' for word in words)
    with _LOCK:
        rows = _index().execute(_SEARCH, {"words": any_word, "limit": limit}).fetchall()
    return [Hit(file, anchor, title, heading, _highlight(text)) for file, anchor, title, heading, text in rows]


def _highlight(excerpt: str) -> Markup:
    return Markup(_MATCH.sub(r"<b>\1</b>", str(escape(excerpt))))  # noqa: S704 - escaped


@cache
def _index() -> Any:
    import sqlite3  # noqa: PLC0415 - see HAS_SQLITE

    index = sqlite3.connect(":memory:", check_same_thread=False)
    index.execute(_CREATE)
    for path in sorted(DOCS.rglob("*.md")):
        source = path.read_text(encoding="utf-8")
        if EXCLUDED not in source.partition("\n#")[0]:
            rows = _sections(path.relative_to(DOCS).as_posix(), source)
            index.executemany("INSERT INTO sections VALUES (?, ?, ?, ?, ?)", rows)
    return index


def _sections(file: str, source: str) -> Iterator[tuple[str, str, str, str, str]]:
    """Yield a row for each heading. This reads the source, because rendering all pages takes seconds."""
    headings = [match for match in _FENCE_OR_HEADING.finditer(source) if match["heading"]]
    ends = [*(match.start() for match in headings[1:]), len(source)]
    anchors: set[str] = set()
    for match, end in zip(headings, ends, strict=True):
        heading = _plain(match["heading"])
        anchor = unique(slugify(heading, "-"), anchors)
        yield file, anchor, _plain(headings[0]["heading"]), heading, _plain(source[match.end() : end])


def _plain(source: str) -> str:
    return " ".join(_MARKUP.sub("", _LINK.sub(r"\1", source)).split())


_CREATE = """
    CREATE VIRTUAL TABLE sections USING fts5(file UNINDEXED, anchor UNINDEXED, title, heading, text, tokenize = porter)
"""

_SEARCH = """
    SELECT file, anchor, title, heading, snippet(sections, 4, char(2), char(3), '…', 30)
    FROM sections
    WHERE sections MATCH :words
    ORDER BY bm25(sections, 0, 0, 2, 5, 1)
    LIMIT :limit
"""

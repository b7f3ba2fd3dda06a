"""Narrows a filter to a few candidates by an index, so that a rare value does not cost a scan of all tasks.

The terms of a task are hashes of its target, its queue, each label, and each three consecutive characters of its words.
Only the case of ASCII letters is sure to be ignored in these terms, so a filter asks for one of all other forms. The
filter must still check the candidates: see docs/explanation/decisions/data.md.
"""

import itertools
import re
from collections.abc import Collection, Iterator, Sequence
from dataclasses import dataclass
from functools import cache
from typing import Any

from sqlalchemy import ARRAY, ColumnElement, Integer, TextClause, any_, func, literal, select, text, true
from sqlalchemy.orm import Session

from app import db
from app.access import actors
from app.models import Task, TaskTerms
from app.queries.matching import letter_case, task_search

MAX_CANDIDATES = 5_000
"""With more candidates, a page fills sooner if tasks are read in the order of the list."""

MIN_WORD = 3
"""Shorter words have no terms."""

MAX_CHOICES = 8
"""Number of the rarest lists of alternative terms that are looked up. Further ones would exclude little."""

FREQUENT = 30
"""Terms that this many of 40 tasks have are left out, because they are slow to look up and exclude little."""


@dataclass(frozen=True, kw_only=True)
class Candidates:
    """The tasks that may match a filter."""

    number: int | None = None
    """Their number, at most MAX_CANDIDATES + 1. None if the filter has no terms."""
    terms: Collection[int] = ()
    """A candidate must have all of them."""
    choices: Collection[Sequence[int]] = ()
    """A candidate must have one term of each list, such as the queues of a key or the forms of three letters."""

    @property
    def are_few(self) -> bool:
        return self.number is not None and self.number <= MAX_CANDIDATES

    def include(self, task_id: Any = Task.id) -> ColumnElement[bool]:
        """Return a condition that all matching tasks meet, even if they have changed since `candidates`."""
        if not self.are_few:
            return true()
        # Subqueries hide the terms and the number of ids from the planner, which then uses the indexes. It cannot
        # estimate rare terms, and would scan all tasks in the hope of an early match.
        ids = select(TaskTerms.task_id)
        for operator, terms in (("@>", self.terms), *(("&&", choice) for choice in self.choices)):
            if terms:
                hidden_terms = select(literal(terms, ARRAY(Integer))).scalar_subquery()
                ids = ids.where(TaskTerms.terms.bool_op(operator)(hidden_terms))
        condition: ColumnElement[bool] = task_id == any_(func.array(ids.scalar_subquery()))
        return condition


def candidates(
    session: Session,
    *,
    q: str | None = None,
    search: str | None = None,
    target: str | None = None,
    label: Collection[tuple[str, str]] = (),
    queue: str | None = None,
    **_other_filters: Any,
) -> Candidates:
    """Return the candidates for the filters of `task_filter` and the restrictions of the session's actor."""
    actor = actors.current(session)
    labels = [*label, *(actor.labels.items() if actor else [])]
    words = re.split(r'[\s":,]', " ".join([q or "", *task_search.words(search or "")]))
    wanted: set[tuple[str, ...]] = {(f"label {key} {value}",) for key, value in labels}
    wanted |= {trigrams for word in words for trigrams in _trigrams(word)}
    if target:
        wanted.add((f"target {target}",))
    if queue:
        wanted.add((f"queue {queue}",))
    if actor and actor.queues:
        wanted.add(tuple(f"queue {each}" for each in actor.queues))
    if not wanted:
        return Candidates()
    known: dict[frozenset[tuple[str, ...]], Candidates] = session.info.setdefault("candidates", {})
    if (key := frozenset(wanted)) not in known:
        known[key] = _look_up(session, sorted(wanted))
    return known[key]


def _trigrams(word: str) -> Iterator[tuple[str, ...]]:
    """Yield lists of three letters. A text that contains the word in any case has one item of each list."""
    spellings = letter_case.spellings(word)
    for start in range(min(map(len, spellings)) - MIN_WORD + 1):
        found: set[str] = set()
        for spelling in spellings:
            forms = map(letter_case.forms, spelling[start : start + MIN_WORD])
            found.update(map("".join, itertools.product(*forms)))
        yield tuple(sorted(found))


def _look_up(session: Session, wanted: Sequence[Sequence[str]]) -> Candidates:
    """Return the tasks that have one term of each list of texts."""
    texts = {
        "lists": [number for number, each in enumerate(wanted) for _ in each],
        "texts": [item.encode() for each in wanted for item in each],
    }
    rows = db.execute(session, _HASH, texts).all()
    if not rows:
        return Candidates()
    useful = [row.terms for row in rows if row.frequency < FREQUENT] or [row.terms for row in rows]
    terms = [each[0] for each in useful if len(each) == 1]
    choices = [each for each in useful if len(each) > 1][:MAX_CHOICES]
    parameters = {"terms": terms, "limit": MAX_CANDIDATES + 1}
    parameters |= {f"choice_{number}": choice for number, choice in enumerate(choices)}
    number = db.execute(session, _count(has_terms=bool(terms), choices=len(choices)), parameters).scalar_one()
    return Candidates(number=number, terms=terms, choices=choices)


# The first tasks by id are a sample, because ids are random. The texts are bytes, because a database that is not in
# UTF-8 would reject some forms. There, only lists in ASCII are used.
_HASH = text("""
    WITH first_terms AS MATERIALIZED (
        SELECT terms FROM task_terms ORDER BY task_id LIMIT 40
    ), hashed AS (
        SELECT list, array_agg(hashtext(convert_from(bytes, CASE
            WHEN getdatabaseencoding() = 'UTF8' THEN 'UTF8' ELSE 'SQL_ASCII'
        END))) AS terms
        FROM unnest(CAST(:lists AS integer[]), CAST(:texts AS bytea[])) AS given (list, bytes)
        GROUP BY list
        HAVING getdatabaseencoding() = 'UTF8' OR bool_and(length(encode(bytes, 'escape')) = length(bytes))
    )
    SELECT terms, (SELECT count(*) FROM first_terms WHERE first_terms.terms && hashed.terms) AS frequency
    FROM hashed
    ORDER BY frequency, list
""")

# The index collects all matches before it returns the first one, so a sample detects frequent matches first.
# MATERIALIZED hides the limit from the planner, which would otherwise scan the table.
_COUNT = """
    WITH sample AS (
        SELECT count(*) / 400.0 AS share
        FROM (SELECT terms FROM task_terms ORDER BY task_id LIMIT 400) AS first
        WHERE {matches}
    ), found AS MATERIALIZED (
        SELECT FROM task_terms WHERE {matches}
    )
    SELECT CASE
        WHEN share > 0.02 AND share * reltuples / 2 > :limit THEN :limit
        ELSE (SELECT count(*) FROM (SELECT FROM found LIMIT :limit) AS first)
    END
    FROM sample, pg_class
    WHERE pg_class.oid = CAST('task_terms' AS regclass)
"""


@cache
def _count(*, has_terms: bool, choices: int) -> TextClause:
    conditions = [f"terms && (SELECT CAST(:choice_{number} AS integer[]))" for number in range(choices)]
    if has_terms:
        conditions.append("terms @> (SELECT CAST(:terms AS integer[]))")
    return text(_COUNT.format(matches=" AND ".join(conditions)))

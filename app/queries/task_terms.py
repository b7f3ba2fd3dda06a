"""Narrows a filter to a few candidates by an index, so that a rare value does not cost a scan of all tasks.

The terms of a task are hashes of its target, its queue, each label, and each three consecutive characters of its words.
Candidates have all terms of a filter. The filter must still check them: see docs/decisions/data.md.
"""

import re
from collections.abc import Collection
from dataclasses import dataclass
from typing import Any

from sqlalchemy import ARRAY, ColumnElement, Integer, any_, func, literal, select, text, true
from sqlalchemy.orm import Session

from app import db
from app.access import actors
from app.models import Task, TaskTerms
from app.queries import task_search

MAX_CANDIDATES = 5_000
"""With more candidates, a page fills sooner if tasks are read in the order of the list."""

MIN_WORD = 3
"""Shorter words have no terms."""


@dataclass(frozen=True, kw_only=True)
class Candidates:
    """The tasks that may match a filter."""

    number: int | None = None
    """Their number, at most MAX_CANDIDATES + 1. None if the filter has no terms."""
    terms: Collection[int] = ()
    queues: Collection[int] = ()
    """The terms of queues. A candidate must have one of them."""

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
        for operator, terms in (("@>", self.terms), ("&&", self.queues)):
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
    **_other_filters: Any,
) -> Candidates:
    """Return the candidates for the filters of `task_filter` and the restrictions of the session's actor."""
    actor = actors.current(session)
    labels = [*label, *(actor.labels.items() if actor else [])]
    words = [
        (word, whole.isascii())
        for whole, parts in ((q or "", [q or ""]), (search or "", task_search.words(search or "")))
        for word in re.split(r'[\s":,]', " ".join(parts))
        if len(word) >= MIN_WORD
    ]
    parameters = {
        "exact": [f"label {key} {value}" for key, value in labels] + ([f"target {target}"] if target else []),
        "queues": [f"queue {queue}" for queue in (actor and actor.queues) or ()],
        # like the filters, this leaves only the case of other alphabets to PostgreSQL
        "words": [word.lower() if is_ascii else word for word, is_ascii in words],
    }
    if not any(parameters.values()):
        return Candidates()
    known: dict[str, Candidates] = session.info.setdefault("candidates", {})
    if (key := repr(parameters)) not in known:
        flags = {"has_terms": bool(parameters["exact"] or words), "has_queues": bool(parameters["queues"])}
        row = db.execute(session, _COUNT, parameters | flags | {"limit": MAX_CANDIDATES + 1}).one()
        known[key] = Candidates(number=row.number, terms=row.terms, queues=row.queues)
    return known[key]


_MATCHES = """
    (NOT :has_terms OR terms @> (SELECT terms FROM wanted))
    AND (NOT :has_queues OR terms && (SELECT queues FROM wanted))
"""

# The index collects all matches before it returns the first one, so a sample detects frequent matches first. The first
# tasks by id are a sample, because ids are random. Terms that most tasks have are left out, because they are slow to
# look up and exclude little. MATERIALIZED hides the limit from the planner, which would otherwise scan the table.
_COUNT = text(f"""
    WITH given (term) AS (
        SELECT hashtext(unnest(CAST(:exact AS text[])))
        UNION
        SELECT hashtext(substr(lower(word), generate_series(1, length(lower(word)) - 2), 3))
        FROM unnest(CAST(:words AS text[])) AS word
    ), first_terms AS MATERIALIZED (
        SELECT terms FROM task_terms ORDER BY task_id LIMIT 40
    ), wanted AS (
        SELECT
            coalesce(
                (
                    SELECT array_agg(term) FROM given
                    WHERE (SELECT count(*) FROM first_terms WHERE term = ANY (terms)) < 30
                ),
                ARRAY(SELECT term FROM given)
            ) AS terms,
            ARRAY(SELECT hashtext(unnest(CAST(:queues AS text[])))) AS queues
    ), sample AS (
        SELECT count(*) / 400.0 AS share
        FROM (SELECT terms FROM task_terms ORDER BY task_id LIMIT 400) AS first
        WHERE {_MATCHES}
    ), found AS MATERIALIZED (
        SELECT FROM task_terms WHERE {_MATCHES}
    )
    SELECT terms, queues, CASE
        WHEN share > 0.02 AND share * reltuples / 2 > :limit THEN :limit
        ELSE (SELECT count(*) FROM (SELECT FROM found LIMIT :limit) AS first)
    END AS number
    FROM wanted, sample, pg_class
    WHERE pg_class.oid = CAST('task_terms' AS regclass)
""")  # noqa: S608 - a constant

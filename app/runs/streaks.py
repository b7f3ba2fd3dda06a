"""Hold back the notification of a failure until a task has failed `notify.after_failures` times in a row."""

from collections.abc import Sequence
from typing import Any

from sqlalchemy import text
from sqlalchemy.orm import Session

from app import db
from app.db import run_conditions
from app.enums import IncidentKind
from app.monitoring import incidents
from app.monitoring.incidents import Problem


def hold_or_release(session: Session, problems: Sequence[Problem], after_calls: Sequence[Problem]) -> None:
    """Decide about the notifications of failures that this transaction has just reported.

    `after_calls` are those whose incidents are about failed calls. They become the subject once they are due.
    A held incident has no pending notification, although its opening was not notified. Only beats may write `notified`.
    Reporting has locked the incident. If two runs fail at the same moment, the second transaction therefore sees both.
    """
    if problems:
        db.execute(session, _HOLD_OR_RELEASE, _values(problems))
    if after_calls:
        held = set(db.execute(session, _TOO_SHORT, _values(after_calls)).scalars())
        due = [problem for problem in after_calls if problem.task_id not in held]
        incidents.change_subject(session, IncidentKind.FAILED, due, notifies=True)


def _values(problems: Sequence[Problem]) -> dict[str, Any]:
    return db.table_values(
        "problem", task_id=(each.task_id for each in problems), run_id=(each.run_id for each in problems)
    )


_STREAKS = f"""
    WITH streaks AS MATERIALIZED (
        SELECT problems.*, needed, (
            SELECT count(*) FILTER (WHERE state = 'failed') >= needed
            FROM (
                SELECT state FROM runs WHERE task_id = problems.task_id AND {run_conditions.HAS_OUTCOME}
                ORDER BY scheduled_for DESC LIMIT needed
            ) AS newest
        ) AS is_reached
        FROM unnest(CAST(:problem_task_id AS uuid[]), CAST(:problem_run_id AS uuid[])) AS problems (task_id, run_id),
        LATERAL (
            SELECT CAST(notify -> 'after_failures' AS integer) AS needed FROM tasks WHERE id = task_id OFFSET 0
        ) AS setting
        WHERE needed IS NOT NULL
    )
"""  # noqa: S608 - a constant

_TOO_SHORT = text(f"{_STREAKS} SELECT task_id FROM streaks WHERE needed > 1 AND NOT is_reached")  # noqa: S608 - a constant

# An incident names the run that opened or reopened it. Only that run holds it, so that a failure after a success does
# not take back a notification that is about to be sent. That of a failed call is never held.
_HOLD_OR_RELEASE = text(f"""
    {_STREAKS}
    UPDATE incidents
    SET notify_pending = is_reached, changed_at = statement_timestamp()
    FROM streaks
    WHERE EXISTS (SELECT FROM streaks) -- otherwise PostgreSQL may read all open incidents for nothing
        AND incidents.task_id = streaks.task_id AND kind = 'failed' AND closed_at IS NULL AND CASE
            WHEN is_reached THEN NOT notify_pending AND (notified IS NULL OR notified = 'closed')
            WHEN incidents.subject = 'failed_call' THEN false
            WHEN notified = 'nothing' THEN needed > 1
            ELSE needed > 1 AND incidents.run_id = streaks.run_id AND notified IS DISTINCT FROM 'opened'
        END
""")  # noqa: S608 - constants

"""The row types of pipelines name only columns that their statements return."""

from typing import get_type_hints
from uuid import UUID

import pytest

from app import db
from app.pipelines import awaited, columns, graph, polling, reading, resuming, rows


@pytest.mark.parametrize(
    ("row_type", "statement"),
    [
        (rows.TaskRow, awaited._TASKS),
        (rows.WaitRow, graph._ALL_WAITS),
        (rows.LaterRow, graph._LATER),
        (rows.ChangeRow, columns._CHANGES.text),
        (rows.Timed, columns._RUNS.text),
        (rows.RunRow, reading.NEAREST_RUNS.text),
        (rows.RunRow, reading.RUNS_BETWEEN.text),
        (rows.FailedWaitRow, resuming._LAST_FAILED),
        (rows.UnfinishedRow, reading.UNFINISHED_RUNS.text),
        (rows.WaitingRunRow, polling._RUNS.text),
    ],
)
def test_a_statement_returns_each_column_of_its_row_type(database, row_type, statement):
    values = {"ids": [], "names": [], "times": [], "others": [], "after": UUID(int=0), "limit": 1}
    with db.transaction() as session:
        result = db.execute(session, statement, values | {"with_chains": True, "needs_waits": False})
    assert get_type_hints(row_type).keys() <= set(result.keys())

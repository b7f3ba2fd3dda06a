"""Three columns of `runs` have other names in Python, and their old names keep working."""

import pytest
from sqlalchemy import update

from app.db import run_conditions
from app.models import Run


@pytest.mark.parametrize(
    ("old", "new"),
    [("heartbeat_at", "app_holds_until"), ("overflow", "resource"), ("respects_overlap", "retry_respects_overlap")],
)
def test_both_names_read_and_write_the_released_column(old, new):
    assert getattr(Run(**{old: True}), new) is True
    assert getattr(Run(**{new: True}), old) is True
    for name in (old, new):
        statement = update(Run).values({name: None}).where(getattr(Run, name).is_(None))
        assert str(statement) == f"UPDATE runs SET {old}=:{old} WHERE runs.{old} IS NULL"


def test_a_manual_retry_means_the_same_in_python_and_in_sql():
    assert [Run(retry_respects_overlap=value).is_manual_retry for value in (None, False, True)] == [False, True, True]
    assert f"({Run.is_manual_retry.compile()})" == run_conditions.IS_MANUAL_RETRY
    assert str(~Run.is_manual_retry) == "runs.respects_overlap IS NULL"

"""A column of `runs` that has another name in Python."""

from app.db import run_conditions
from app.models import Run


def test_a_manual_retry_means_the_same_in_python_and_in_sql():
    assert [Run(retry_respects_overlap=value).is_manual_retry for value in (None, False, True)] == [False, True, True]
    assert f"({Run.is_manual_retry.compile()})" == run_conditions.IS_MANUAL_RETRY
    assert str(~Run.is_manual_retry) == "runs.respects_overlap IS NULL"

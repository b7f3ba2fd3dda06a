"""Only a function's own `soft_time_limit` lets it end its timeout with a result."""

import pytest
from celery import Celery

from punctual.execution import endings

LIMIT = {"soft_time_limit": 600}


def report():
    pass


@pytest.mark.parametrize(
    ("settings", "options", "expected"),
    [
        ({}, LIMIT, True),
        ({"task_annotations": {"report": LIMIT}}, {}, True),
        ({"task_soft_time_limit": 600}, LIMIT, True),
        ({"task_soft_time_limit": 600}, {}, False),
        ({"task_annotations": {"*": LIMIT}}, {}, False),
    ],
    ids=str,
)
def test_a_limit_of_the_whole_app_declares_nothing(settings, options, expected):
    app = Celery(set_as_current=False)
    app.conf.update(settings)
    app.task(report, name="report", shared=False, **options)
    assert endings.expects_timeout(app.tasks["report"]) == expected

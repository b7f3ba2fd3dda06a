"""Saving a task warns if it allows less time or fewer attempts than its target declares."""

import pytest
from celery import Celery

from app import db
from punctual.celery.reporting import sender
from workers.apps import app_reports
from workers.attempt.task_class import TargetTask
from workers.node import announcements

URL = "/api/v1/tasks"
TASK = {"name": "nightly", "target": "billing.export", "schedule": {"type": "interval", "every": 3600}}
TIME = "billing.export has a longer time limit, but the task's timeout stops it after 300 s. Set timeout to {}."
RETRIES = (
    "billing.export declares more retries than the task allows, because retry.max_attempts is 1."
    " Set it to {}, which retries after any exception."
)


class Persistent(TargetTask):
    max_retries = 9


def export():
    """Export the invoices."""


def offer(**options):
    app = Celery(set_as_current=False, task_cls=TargetTask)
    app.task(export, name="billing.export", shared=False, **options)
    announcements.announce_targets([app.tasks["billing.export"]])


@pytest.mark.parametrize(
    ("options", "expected"),
    [
        ({}, None),
        ({"time_limit": 300, "max_retries": 0}, None),
        ({"time_limit": 7200}, [TIME.format(7200)]),
        ({"time_limit": 7200, "soft_time_limit": 600.5}, [TIME.format(601)]),
        ({"time_limit": 10**12}, [TIME.format(86400)]),
        ({"autoretry_for": (OSError,)}, [RETRIES.format(4)]),
        ({"autoretry_for": (OSError,), "retry_kwargs": {"max_retries": 7}}, [RETRIES.format(8)]),
        ({"max_retries": None}, [RETRIES.format(100)]),
        ({"base": Persistent}, [RETRIES.format(10)]),
        ({"time_limit": 400, "max_retries": 5}, [TIME.format(400), RETRIES.format(6)]),
    ],
    ids=str,
)
def test_a_new_task_is_compared_with_the_options_of_its_target(client, options, expected):
    offer(**options)
    assert client.post(URL, json=TASK).json.get("warnings") == expected


def test_following_the_advice_ends_the_warnings(client):
    offer(time_limit=10**12, max_retries=None)
    path = f"{URL}/{client.post(URL, json=TASK).json['id']}"
    assert client.patch(path, json={"timeout": 86400}).json["warnings"] == [RETRIES.format(100)]
    assert "warnings" not in client.patch(path, json={"retry": {"max_attempts": 100}}).json


def test_every_way_of_saving_warns(client):
    offer(time_limit=7200)
    expected = [TIME.format(7200)]
    assert client.post(f"{URL}/bulk", json={"items": [TASK]}).json["items"][0]["warnings"] == expected
    assert client.put(f"{URL}/by-name/nightly", json=TASK).json["warnings"] == expected
    assert client.patch(f"{URL}/by-name/nightly", json={"priority": 6}).json["warnings"] == expected
    assert client.post(f"{URL}/import?dry_run=1", json={"items": [TASK]}).json["warnings"] == {"nightly": expected}


def test_a_deploy_that_removes_the_option_ends_the_warning(client):
    offer(time_limit=7200)
    offer()
    assert "warnings" not in client.post(URL, json=TASK).json


@pytest.mark.parametrize(("limit", "expected"), [(900, [TIME.format(900)]), ("long", None), (None, None)])
def test_a_connected_app_is_warned_of_its_time_limit_but_retries_by_itself(client, configure, limit, expected):
    configure(PUNCTUAL_EXTERNAL_TARGETS="billing.*@billing")
    app = Celery(set_as_current=False)
    app.conf.task_time_limit = limit
    app.task(export, name="billing.export", shared=False, autoretry_for=(OSError,))
    with db.transaction() as session:
        app_reports._store_targets(session, list(sender._targets(app)), [])
    assert client.post(URL, json=TASK).json.get("warnings") == expected

"""Messages of runs that a connected worker drops, because they were revoked."""

from unittest.mock import Mock
from uuid import uuid4

import pytest
from celery import Celery, signals
from celery.worker import state

from punctual.celery.shared.reports import HEADER
from punctual.celery.worker import revocations


@pytest.fixture
def task():
    app = Celery("shop", set_as_current=False)

    @app.task(name="shop.sell", shared=False)
    def sell():
        pass

    return app.tasks["shop.sell"]


@pytest.fixture
def announced():
    ids = []

    def note(request, **_):
        ids.append(request.id)

    signals.task_revoked.connect(note)
    yield ids
    signals.task_revoked.disconnect(note)
    for each in ids:
        state.revoked.discard(each)


def drop(task, call, **headers):
    """Deliver the message of a revoked call. Return whether it was acknowledged."""
    state.revoked.add(call)
    message = Mock(headers={"id": call, "task": task.name, **headers}, properties={}, delivery_info={})
    request = task.Request(message, body=([], {}, {}), decoded=True, app=task.app, task=task, on_ack=Mock())
    assert request.revoked()
    return request.acknowledged


def test_a_revocation_is_announced_once_although_punctual_sent_a_copy(task, announced):
    reported, call = [], str(uuid4())
    revocations.install(task.app, lambda request, **_: reported.append(request.id))
    assert drop(task, call, **{HEADER: {"attempt": 1}})
    assert drop(task, call, **{HEADER: {"attempt": 1}})
    assert (announced, reported) == ([call], [call])


def test_other_attempts_and_the_apps_own_messages_are_each_announced(task, announced):
    call = str(uuid4())
    revocations.install(task.app, Mock())
    for headers in ({HEADER: {"attempt": 1}}, {HEADER: {"attempt": 2}}, {}, {}):
        drop(task, call, **headers)
    assert announced == [call] * 4

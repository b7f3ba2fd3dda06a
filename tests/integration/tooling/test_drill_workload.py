"""The load of the drill, with a working API, without an API, and with one that does not answer."""

import socket
import time
from collections import Counter
from datetime import UTC, datetime, timedelta
from threading import Thread
from types import SimpleNamespace

import pytest
from sqlalchemy import func, select
from werkzeug.serving import make_server

from app import db
from app.models import Task
from drill import expected_slots, workload
from drill.expected_slots import Requirement
from drill.history import Answer, Operation
from drill.workload import Workload

pytestmark = pytest.mark.real_clock

KEY = "punctual-test-key-for-every-test-here"
WITNESS = "http://127.0.0.1:1/"
"""An address on which no server listens."""


@pytest.fixture
def api(app, database):
    """The URL of an API that is served over HTTP."""
    server = make_server("127.0.0.1", 0, app, threaded=True)
    thread = Thread(target=server.serve_forever)
    thread.start()
    yield f"http://127.0.0.1:{server.port}/api/v1"
    server.shutdown()
    thread.join()
    server.server_close()


def states():
    with db.transaction() as session:
        return dict(session.execute(select(Task.state, func.count()).group_by(Task.state)).all())


@pytest.mark.slow
def test_the_workload_creates_changes_and_deletes_tasks_and_leaves_none(api, eventually, monkeypatch):
    monkeypatch.setattr(workload, "CHANGE_EVERY", 0.02)
    load = Workload(api, KEY, WITNESS)
    load.start()
    operations = lambda: {call.operation for call in load.history.calls}  # noqa: E731
    eventually(lambda: Operation.DELETE in operations() or time.sleep(0.2), within=60)
    history = load.close()
    assert operations() == set(Operation)
    assert {call.answer for call in history.calls} == {Answer.ACKNOWLEDGED}
    assert set(states()) <= {"deleted", "completed"}


@pytest.mark.slow
def test_the_number_of_due_slots_per_second_is_about_the_requested_one(api, monkeypatch):
    """Only its pauses take time here, because the workload does not make up for slow requests."""
    pauses = []
    load = Workload(api, KEY, WITNESS, per_second=20)
    load._threads.clear()
    load.start()
    with monkeypatch.context() as patch:
        patch.setattr(workload, "time", SimpleNamespace(monotonic=lambda: sum(pauses)))
        patch.setattr(load._stopping, "wait", lambda seconds: pauses.append(seconds) or sum(pauses) >= 3)
        load._keep_registering()
    begin = datetime.now(UTC) + timedelta(seconds=3)
    history = load.history
    load.close()
    kinds = Counter(call.schedule["type"] for call in history.calls if call.operation == Operation.REGISTER)
    recurring = [
        slot
        for slot in expected_slots.slots(history, begin)
        if slot.kind == "interval" and slot.due > begin - timedelta(seconds=2)
    ]
    assert kinds["cron"] == len(workload.MINUTELY)
    assert 20 <= kinds["once"] <= 60  # 10 a second
    assert 12 <= len(recurring) <= 32  # 10 a second


def test_all_tasks_of_a_burst_are_due_at_the_same_time(api, monkeypatch):
    monkeypatch.setattr(workload, "BULK_SIZE", 10)
    load = Workload(api, KEY, WITNESS)
    at = datetime.now(UTC) + timedelta(minutes=1)
    names = load.burst(25, at)
    assert len(set(names)) == 25
    slots = expected_slots.slots(load.history, at + timedelta(seconds=1))
    assert {(slot.due, slot.requirement) for slot in slots} == {(at, Requirement.MUST)}
    assert {slot.task for slot in slots} == set(names)
    load.close()


def test_a_request_is_unknown_if_the_api_has_no_database(api, no_database, monkeypatch):
    monkeypatch.setattr(workload, "CLOSE_TIMEOUT", 0.1)
    load = Workload(api, KEY, WITNESS)
    load.burst(3, datetime.now(UTC))
    calls = load.close().calls
    assert [(call.answer, call.status) for call in calls] == [(Answer.UNKNOWN, 503)] * 3
    assert {slot.requirement for slot in expected_slots.slots(load.history, datetime.now(UTC))} == {Requirement.MAY}


def test_a_request_that_cannot_be_sent_is_refused(monkeypatch):
    monkeypatch.setattr(workload, "CLOSE_TIMEOUT", 0.1)
    load = Workload("http://127.0.0.1:1/api/v1", KEY, WITNESS)
    load.burst(1, datetime.now(UTC))
    [call] = load.close().calls
    assert (call.answer, call.status) == (Answer.REFUSED, None)


def test_a_request_without_an_answer_is_unknown(monkeypatch):
    monkeypatch.setattr(workload, "CLOSE_TIMEOUT", 0.1)
    monkeypatch.setattr(workload, "TIMEOUT", 0.2)
    with socket.create_server(("127.0.0.1", 0)) as silent:
        load = Workload(f"http://127.0.0.1:{silent.getsockname()[1]}/api/v1", KEY, WITNESS)
        load.burst(1, datetime.now(UTC))
        [call] = load.close().calls
    assert (call.answer, call.status) == (Answer.UNKNOWN, None)
    assert call.answered_at - call.requested_at >= timedelta(seconds=0.2)


def test_a_request_that_the_api_rejects_is_refused(api):
    load = Workload(api, "a wrong key", WITNESS)
    load.burst(1, datetime.now(UTC))
    [call] = load.history.calls
    assert (call.answer, call.status) == (Answer.REFUSED, 401)


def test_a_task_is_deleted_even_if_the_answer_to_its_creation_was_lost(api):
    load = Workload(api, KEY, WITNESS)
    [name] = load.burst(1, datetime.now(UTC) + timedelta(hours=1))
    load._ids.clear()
    load._calls.clear()
    [call] = load.close().calls
    assert (call.task, call.operation, call.answer) == (name, Operation.DELETE, Answer.ACKNOWLEDGED)

"""The gate before the tasks of a connected worker. The tests take the place of the thread that sends the claims."""

import select
import signal
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from decimal import Decimal
from types import SimpleNamespace
from unittest.mock import Mock
from uuid import uuid4

import pytest
from celery.exceptions import SoftTimeLimitExceeded
from kombu.utils import json
from support.relays import relay  # noqa: F401 - a fixture

from punctual.celery.shared.reports import HEADER, OUTPUT_HEADER
from punctual.celery.worker import gate
from punctual.celery.worker.beside.claimer import ANSWER_TIMEOUT


@pytest.fixture
def claimer(monkeypatch, relay):
    monkeypatch.setattr(gate, "ANSWER_TIMEOUT", 30)  # for a slow machine
    yield relay.claimer
    for waiting in relay.claimer.waiting.values():
        waiting.process.close()


def execute(claimer, **headers):
    """Pass a message through the gate. Return the arguments and the request of each execution."""
    executions = []
    task = SimpleNamespace(name="shop.sell", soft_time_limit=None, time_limit=None, acks_late=False)
    request = {HEADER: {"run": str(uuid4()), "version": 1}} | headers
    gate._GatedTracer(claimer)._trace(task, lambda _, *rest: executions.append(rest), "id", ["old"], {}, request)
    return executions


def answer(claimer, reply):
    select.select([claimer.inbox], [], [], 30)
    claimer._collect()
    claimer._handle_answer({"answers": dict.fromkeys(claimer.waiting, reply)}, None)


def handed_over(claimer):
    """Return the kinds of the entries that the process has handed over."""
    kinds = []
    while select.select([claimer.inbox], [], [], 0)[0]:
        kinds.append(json.loads(claimer.inbox.recv(100_000))["kind"])
    return kinds


def test_a_task_starts_with_the_arguments_of_the_answer(claimer):
    present = {"args": [Decimal("1.50")], "kwargs": {"text": 50_000 * "a"}}
    changes = json.dumps({"request": present, "reference": {"task_name": "new"}})
    with ThreadPoolExecutor() as threads:
        threads.submit(answer, claimer, {"answer": "granted", "changes": changes})
        [(args, kwargs, request)] = execute(claimer)
    assert [args, kwargs] == [request["args"], request["kwargs"]] == [*present.values()]
    assert request[HEADER]["task_name"] == "new"


def test_an_outdated_message_is_returned_as_such(claimer):
    with ThreadPoolExecutor() as threads:
        threads.submit(answer, claimer, {"answer": "outdated"})
        assert not execute(claimer)
    claimer._collect()
    assert [(notice["kind"], notice["is_outdated"]) for notice in claimer.notices] == [("returned", True)]


@pytest.fixture
def _soft_limit(claimer):
    """Interrupt the wait for an answer with a signal, as Celery's pool does."""

    def interrupt(*_):
        raise SoftTimeLimitExceeded

    def send():
        select.select([claimer.inbox], [], [], 30)
        signal.pthread_kill(threading.main_thread().ident, signal.SIGUSR1)

    previous = signal.signal(signal.SIGUSR1, interrupt)
    with ThreadPoolExecutor() as threads:
        threads.submit(send)
        yield
    signal.signal(signal.SIGUSR1, previous)


@pytest.mark.usefixtures("_soft_limit")
def test_a_message_whose_soft_limit_passes_during_its_claim_is_returned(claimer):
    assert not execute(claimer)
    assert handed_over(claimer) == ["claim", "returned"]


@pytest.mark.usefixtures("_soft_limit")
def test_a_retry_whose_soft_limit_passes_during_its_claim_fails(claimer):
    with pytest.raises(SoftTimeLimitExceeded):
        execute(claimer, **{OUTPUT_HEADER: []})


@pytest.mark.parametrize(("reply", "granted"), [("granted", ["first"]), ("taken", [])])
def test_a_stopping_worker_waits_for_the_answers_to_the_claims_of_its_ended_processes(claimer, reply, granted):
    for claim_id in ("first", "returned"):
        claimer.ask({"id": claim_id, "kind": "claim", "run": {}}, timeout=0.001)
    claimer._collect()
    claimer._handle_answer({"answers": {"returned": {"answer": "granted"}}}, None)
    claimer.notify({"id": "returned", "kind": "returned"})
    connection = Mock()
    connection.drain_events = lambda **_: claimer._handle_answer({"answers": {"first": {"answer": reply}}}, None)
    claimer.stopping.set()
    claimer._finish(connection, Mock())
    assert list(claimer.granted) == granted


def test_no_call_waits_while_punctual_is_silent(claimer):
    claimer.unanswered_since[0] = time.monotonic() - 2 * ANSWER_TIMEOUT
    assert execute(claimer)
    assert handed_over(claimer) == ["started"]

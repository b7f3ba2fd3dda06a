"""Which waiting work gets the free processes of a pool, and how many processes it asks for."""

import pytest
from celery.worker import state

from workers.pool.intake import Intake


class Request:
    def __init__(self, name):
        self.name = name
        state.reserved_requests.add(self)


@pytest.fixture
def intake(monkeypatch):
    monkeypatch.setattr(state, "reserved_requests", set())
    intake = Intake()
    intake.count_processes = lambda: 2
    return intake


def test_a_process_is_free_again_when_its_message_has_ended(intake):
    job = Request("report")
    assert (intake.reserve(5), intake.reserve(5)) == (2, 0)
    intake.place([job], 2)
    assert intake.free() == 1
    state.reserved_requests.discard(job)
    assert intake.free() == 2


def test_ordinary_calls_and_a_backlog_take_turns(intake):
    intake.backlog = 30
    intake.calls.extend(Request("report") for _ in range(3))
    first = intake.next_call()
    assert (first.name, intake.next_call(), intake.reserve(2)) == ("report", None, 1)
    state.reserved_requests.discard(first)
    assert intake.next_call() is not None


def test_runs_ask_for_no_process_and_block_no_call_while_the_database_is_unavailable(intake):
    intake.backlog, intake.can_claim = 30, False
    assert intake.needed() == 0
    intake.calls.extend(Request("report") for _ in range(2))
    assert all(intake.next_call() for _ in range(2))


def test_all_calls_for_punctual_itself_ask_for_one_process_beside_long_runs(intake):
    intake.place([Request("export"), Request("export")], intake.reserve(2))
    intake.calls.extend(Request("punctual.get_task") for _ in range(16))
    assert intake.needed() == 3

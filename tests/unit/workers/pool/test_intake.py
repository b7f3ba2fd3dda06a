"""Which waiting work gets the free processes of a pool, and how many processes it asks for."""

import pytest
from celery.worker import state

from app.dispatch.places import PoolBounds
from app.messages import LineKey
from app.monitoring import bottlenecks
from workers.pool.intake import Intake

LINE = LineKey("default", "export", "", 5)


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
    assert (intake.reserve({LINE: 5}), intake.reserve({LINE: 5})) == ([LINE] * 2, [])
    intake.place([job], [LINE] * 2)
    assert intake.free() == 1
    state.reserved_requests.discard(job)
    assert intake.free() == 2


def test_ordinary_calls_and_a_backlog_take_turns(intake):
    intake.backlog = {LINE: 30}
    intake.calls.extend(Request("report") for _ in range(3))
    first = intake.next_call()
    assert (first.name, intake.next_call(), intake.reserve({LINE: 2})) == ("report", None, [LINE])
    state.reserved_requests.discard(first)
    assert intake.next_call() is not None


def test_runs_ask_for_no_process_and_block_no_call_while_the_database_is_unavailable(intake):
    intake.backlog, intake.can_claim = {LINE: 30}, False
    assert intake.needed() == (0, None)
    intake.calls.extend(Request("report") for _ in range(2))
    assert all(intake.next_call() for _ in range(2))


def test_all_calls_for_punctual_itself_ask_for_one_process_beside_long_runs(intake):
    intake.place([Request("export"), Request("export")], intake.reserve({LINE: 2}))
    intake.calls.extend(Request("punctual.get_task") for _ in range(16))
    assert intake.needed() == (3, None)


@pytest.fixture
def large_intake(intake):
    """The intake of a pool with ten processes on two cores, in which only `mail` is known to wait."""
    intake.count_processes = lambda: 10
    intake.bounds = PoolBounds(minimum=1, maximum=100, cores=2, loads={"mail": 0.0})
    return intake


def test_runs_that_compute_leave_idle_processes_alone_also_while_their_claim_is_in_flight(large_intake):
    large_intake.backlog = {LINE: 30}
    assert (large_intake.reserve({LINE: 30}), large_intake.reserve({LINE: 30})) == ([LINE] * 2, [])
    assert large_intake.needed() == (2, bottlenecks.PROCESSORS)


def test_work_without_a_place_does_not_block_the_calls_behind_it(large_intake):
    large_intake.backlog = {LINE: 30}
    large_intake.calls.extend(Request(name) for name in ["export"] * 4 + ["mail"] * 3)
    large_intake.reserve({LINE: 1})
    assert [call.name for call in iter(large_intake.next_call, None)] == ["export", "mail", "mail", "mail"]

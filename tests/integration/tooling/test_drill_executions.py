"""Verdicts of the drill about tasks with default policies, from starts and ends. Times are seconds after noon."""

import socket
from dataclasses import replace
from urllib.parse import urlsplit

import pytest
from support.drill_records import FAULT, UNTIL, at, row, slot, start
from support.stores import poll

from drill import checker, executions, jobs, recorder
from drill.executions import Silence
from drill.history import Policy
from drill.violations import Violation

DEFAULT = {"t": Policy(is_default=True)}


def job(since, until, run="r", **fields):
    return replace(start(since, run), seconds=until - since, **fields)


def found(starts, rows=(), silences=(), policies=DEFAULT):
    return [kind for kind, _ in executions.check(rows, starts, policies, silences)]


@pytest.mark.parametrize(
    ("silences", "expected"),
    [
        ([], [Violation.OVERLAP]),
        ([Silence(at(15), at(35), is_frozen=True)], [Violation.OVERLAP]),
        ([Silence(at(15), at(50))], [Violation.OVERLAP]),
        ([Silence(at(15), at(50), is_frozen=True)], []),
        ([Silence(at(1), at(7))], []),
    ],
    ids=["no fault", "frozen within the lease", "reachable over the broker", "frozen beyond the lease", "young"],
)
def test_an_overlap_is_only_permitted_as_documented(silences, expected):
    assert found([job(0, 60), job(55, 70, "next")], silences=silences) == expected


def test_the_record_must_agree_with_the_recorder():
    assert found([job(0, 60)], [row(0, finished_at=at(60))]) == []
    assert found([job(0, 60)], [row(0, state="failed", finished_at=at(9))]) == [Violation.FAILED, Violation.OUTLIVED]
    assert found([job(0, 9, is_interrupted=True)], [row(0)]) == [Violation.FALSE_SUCCESS, Violation.INTERRUPTED]


@pytest.mark.parametrize(("limit", "most"), [(jobs.CONCURRENCY, 2), (jobs.PER_SECOND, 4)])
def test_an_exceeded_limit_is_found(limit, most):
    starts, policies = [job(number / 10, 2) for number in range(most + 1)], {"t": Policy(limit=limit)}
    assert found(starts[:-1], policies=policies) == []
    [(kind, description)] = executions.check([], starts, policies, [])
    assert kind == Violation.OVER_LIMIT
    assert description.startswith(limit)
    assert description.count("t (run r) ran from 12:00:00.") == most + 1


@pytest.mark.parametrize(("end", "counts"), [(60, {}), (10, {Violation.MISSED: 1})])
def test_a_slot_may_only_be_skipped_while_an_earlier_run_executes(end, counts):
    rows = [row(0), row(50, "next", state="skipped", reason="overlap")]
    assert checker.check([slot(0), slot(50)], rows, [job(0, end)], policies=DEFAULT, until=at(UNTIL)).counts == counts


@pytest.mark.parametrize(("faults", "counts"), [([FAULT], {}), ([], {Violation.MISSED: 1})])
def test_a_run_may_only_represent_slots_that_a_fault_has_delayed(faults, counts):
    records = [slot(25), slot(35)], [row(35, missed=1)], [start(41)]
    assert checker.check(*records, faults=faults, policies=DEFAULT, until=at(UNTIL)).counts == counts


def test_the_recorder_answers_only_the_waiting_calls_and_notes_a_replaced_token(tmp_path):
    body = b'{"task":"t","is_outdated":true}'
    request = b"POST /600 HTTP/1.1\r\nIdempotency-Key: r\r\nContent-Length: %d\r\n\r\n%s" % (len(body), body)
    with (
        recorder.running(tmp_path / "starts.jsonl") as running,
        socket.create_connection(("127.0.0.1", urlsplit(running.url).port), timeout=30) as caller,
    ):
        caller.sendall(request)
        assert poll(running.starts)[0].is_outdated
        running.answer_waiting()
        assert b"200 OK" in caller.recv(100)
        caller.sendall(request)
        caller.settimeout(0.2)
        with pytest.raises(TimeoutError):
            caller.recv(100)


def test_the_recorder_distinguishes_an_answered_call_from_a_closed_one(tmp_path):
    request = b'POST /600 HTTP/1.1\r\nIdempotency-Key: %s\r\nContent-Length: 12\r\n\r\n{"task":"t"}'
    with recorder.running(tmp_path / "starts.jsonl") as running:
        address = "127.0.0.1", urlsplit(running.url).port
        with socket.create_connection(address, timeout=30) as answered:
            answered.sendall(request % b"answered")
            with socket.create_connection(address) as closed:
                closed.sendall(request % b"closed")
            poll(lambda: any(each.is_interrupted for each in running.starts()))
            running.stop_delaying()
            assert b"200 OK" in answered.recv(100)
        assert {each.run: each.is_interrupted for each in running.starts()} == {"answered": False, "closed": True}

"""Which runs share a message, and how many."""

import json
from datetime import UTC, datetime, timedelta
from uuid import uuid4

import pytest

from app import messages
from app.broker import envelopes, notices
from app.dispatch import batching
from app.messages import Batch, InvalidReference, LineKey, Message, RunKey, RunReference

NOW = datetime(2026, 11, 24, tzinfo=UTC)


def message(target="quick", attempt=1, **changed):
    reference = RunReference(task=uuid4(), run=uuid4(), slot=NOW, attempt=attempt, sent_at=NOW)
    fields = {"reference": reference, "target": target, "queue": "default", "priority": 5, "args": [], "kwargs": {}}
    return Message(**fields | {"timeout": timedelta(seconds=9)} | changed)


def batch(count, **changed):
    return [message(**changed) for _ in range(count)]


def sizes(messages, durations, processes=2):
    throughput = batching.Throughput(durations=durations, processes={"default": processes})
    return [len(outgoing.messages) for outgoing in batching.combine(messages, throughput)]


@pytest.mark.parametrize(
    ("count", "seconds", "processes", "largest"),
    [
        (1000, 0.001, 2, 200),  # the maximum size of a batch
        (1000, 0.010, 2, 20),  # 200 ms of work
        (1000, 0.150, 2, 1),  # runs of a slow target are sent one by one
        (4000, 0.0, 2, 500),  # too fast to be measured
        (200, 0.001, 2, 50),  # all processes get a part, so the batches are smaller
        (200, 0.002, 50, 2),
        (15, 0.005, 2, 1),  # too few runs for batches
        (15, 0.001, 2, 5),  # the runs are shorter than the overhead of a message
        (200, 0.0, 50, 12),
        (1, 0.001, 2, 1),
        (6, 0.0, 2, 6),
    ],
)
def test_a_batch_has_200_ms_of_work_unless_a_process_would_stay_idle(count, seconds, processes, largest):
    batch_sizes = sizes(batch(count), {"quick": seconds}, processes)
    assert (max(batch_sizes), sum(batch_sizes)) == (largest, count)


def test_runs_of_an_external_target_are_sent_one_by_one():
    assert sizes(batch(500, target="unknown"), {"quick": 0.001}) == [1] * 500


@pytest.mark.parametrize(
    ("event_loops", "is_async"), [({}, True), ({"default": True}, True), ({"default": False}, False)]
)
def test_asynchronous_runs_wait_for_an_event_loop_unless_the_workers_have_none(event_loops, is_async):
    pace = batching.Throughput(durations={}, processes={}, asynchronous=frozenset({"quick"}), event_loops=event_loops)
    assert {outgoing.route for outgoing in batching.combine(batch(20), pace)} == {
        "default.async" if is_async else "default"
    }


def test_a_second_attempt_is_sent_by_itself():
    assert sizes(batch(500, attempt=2), {"quick": 0.001}) == [1] * 500


def test_the_runs_of_a_batch_have_the_same_target_queue_and_priority():
    mixed = batch(50) + batch(50, target="other") + batch(50, queue="reports") + batch(50, priority=9)
    throughput = batching.Throughput(durations={"quick": 0.001, "other": 0.001}, processes={})
    batches = batching.combine(mixed, throughput)
    for batch_ in batches:
        assert len({(each.target, each.queue, each.priority) for each in batch_.messages}) == 1
    assert sum(len(batch_.messages) for batch_ in batches) == 200


def test_large_arguments_lead_to_small_batches():
    batches = batching.combine(
        batch(100, args=["x" * 30_000]), batching.Throughput(durations={"quick": 0.001}, processes={"default": 1})
    )
    assert max(len(batch_.messages) for batch_ in batches) * 30_000 <= batching.MAX_BYTES


def received(outgoing):
    """Return the keys that a worker reads in the message."""
    body, headers = envelopes.envelope(outgoing, "beat")
    args, kwargs, _ = json.loads(json.dumps(body))
    return notices.read(headers, outgoing.queue, args, kwargs)


@pytest.mark.parametrize("count", [1, 3])
def test_a_worker_reads_the_runs_their_host_and_their_priority_in_each_kind_of_message(count):
    sent = batch(count, target="http.request", kwargs={"url": "https://API.example:8443/a"}, priority=2)
    line = LineKey("default", "http.request", "host api.example:8443", 2)
    assert received(Batch.of(sent)) == [RunKey(each.id, NOW, 1, NOW, line) for each in sent]


@pytest.mark.parametrize("target", ["quick", "http.request"])
def test_a_batch_has_no_arguments(target):
    throughput = batching.Throughput(
        durations={"quick": 0.0001},
        processes={"default": 1},
        asynchronous=frozenset({"http.request"}),
    )
    [sent, *_] = batching.combine(batch(20, target=target, args=["https://example.com/needle"]), throughput)
    assert "needle" not in json.dumps(notices.encode(sent))


@pytest.mark.parametrize(("count", "expected"), [(60, [50, 10]), (800, [100] * 8), (5_000, [500] * 10)])
def test_a_burst_of_calls_is_divided_for_several_event_loops(count, expected):
    throughput = batching.Throughput(durations={}, processes={}, asynchronous=frozenset({"quick"}))
    assert [len(each.messages) for each in batching.combine(batch(count), throughput)] == expected


@pytest.mark.parametrize("raw", [None, "batch", {}, {"keys": []}, {"keys": [["x"]]}, {"runs": [["x"]]}])
def test_an_invalid_batch_is_rejected(raw):
    with pytest.raises(InvalidReference):
        notices.read({"task": "quick", messages.HEADER: 2}, "default", [raw], {})

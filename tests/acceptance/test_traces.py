"""Traces of a stack, as an OpenTelemetry collector receives them."""

from uuid import UUID

import pytest
from support.collector import Collector
from support.stores import BROKER, poll

CALLER = "4bf92f3577b34da6a3ce929d0e0e4736"


@pytest.fixture(scope="module")
def collector():
    collector = Collector()
    yield collector
    collector.server.shutdown()
    collector.server.server_close()


@pytest.fixture(scope="module")
def stack(make_stack, collector):
    stack = make_stack(BROKER)
    stack.env["OTEL_EXPORTER_OTLP_ENDPOINT"] = collector.url
    stack.start_all(beats=1)
    yield stack
    stack.stop_all()


def test_the_trace_of_a_run_includes_firing_sending_and_each_attempt(stack, collector):
    one_retry = {"retry": {"max_attempts": 2, "backoff": 0}}
    [run] = stack.ended(stack.create(target="debug.fail", kwargs={"times": 1}, schedule={"type": "now"}, **one_retry))
    trace = collector.spans[UUID(run["id"]).hex]
    # The attempts may run in two processes, and each exports its spans at its own time.
    poll(lambda: [span.name for _, span in trace].count("attempt debug.fail") >= 2, within=20)
    spans = collector.trace(run, "run", "fire", "send default", "attempt debug.fail")
    assert {name: service for name, (service, _) in spans.items()} == {
        "fire": "punctual-beat",
        "send default": "punctual-beat",
        "attempt debug.fail": "punctual-worker",
        "run": "punctual-worker",
    }
    root_span = spans["run"][1]
    assert root_span.parent_span_id == b""
    tries = [span for _, span in trace if span.name == "attempt debug.fail"]
    assert sorted(span.status.message for span in tries) == ["", "RuntimeError"]
    for _, span in trace:
        if span is not root_span:
            assert span.parent_span_id == root_span.span_id
    assert root_span.start_time_unix_nano <= min(span.start_time_unix_nano for _, span in trace)
    assert root_span.end_time_unix_nano >= max(span.end_time_unix_nano for span in tries)


def test_the_request_that_creates_a_run_is_linked_to_it_and_http_calls_continue_the_trace(stack, collector):
    body = {"kwargs": {"url": f"{collector.url}/called", "method": "POST"}, "target": "http.request"}
    task = stack.create(schedule={"type": "interval", "every": 3600}, **body)
    caller = {"traceparent": f"00-{CALLER}-00f067aa0ba902b7-01"}
    run = stack.api.post(f"/tasks/{task['id']}/run", headers=caller).json()
    spans = collector.trace(run, "run", "fire", "attempt http.request")
    assert spans["fire"][0] == "punctual-web"
    assert [link.trace_id.hex() for link in spans["fire"][1].links] == [CALLER]
    caller_spans = poll(lambda: [span for _, span in collector.spans[CALLER] if "/run" in span.name], within=20)
    assert [link.trace_id.hex() for link in caller_spans[0].links] == [UUID(run["id"]).hex]
    attempt = spans["attempt http.request"][1]
    assert [headers["traceparent"] for headers in collector.called] == [
        f"00-{UUID(run['id']).hex}-{attempt.span_id.hex()}-01"
    ]

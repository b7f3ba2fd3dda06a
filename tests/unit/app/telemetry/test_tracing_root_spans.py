"""The root span of a run's trace, which is created after its children, and the sampling of traces."""

from uuid import uuid4

import pytest
from support.collector import Collector

from app import clock, settings
from app.messages import RunReference
from app.telemetry import tracing


@pytest.fixture
def collector(monkeypatch):
    collector = Collector()
    monkeypatch.setenv("OTEL_EXPORTER_OTLP_ENDPOINT", collector.url)
    settings.load.cache_clear()
    tracing._ratio.cache_clear()
    yield collector
    tracing.stop()
    settings.load.cache_clear()
    tracing._ratio.cache_clear()
    collector.server.shutdown()
    collector.server.server_close()


def trace_runs(collector, count):
    """Return the spans that the collector receives for each of `count` runs, by name."""
    references = [RunReference(task=uuid4(), run=uuid4(), slot=clock.now(), attempt=1) for _ in range(count)]
    tracing.start("worker")
    for reference in references:
        tracing.fired(reference.task, reference.run, reference.slot)
        tracing.sent(reference, "default", {})
        with tracing.attempt(reference, "debug.echo"):
            tracing.ended(reference, "succeeded")
    tracing.stop()
    return [{span.name: span for _, span in collector.spans[reference.run.hex]} for reference in references]


def test_the_root_span_has_no_parent_and_is_the_parent_of_the_attempt(collector):
    for spans in trace_runs(collector, 2):
        assert spans["run"].parent_span_id == b""
        assert spans["attempt debug.echo"].parent_span_id == spans["run"].span_id


@pytest.mark.parametrize("sampler", ["always_on", "traceidratio", "parentbased_traceidratio", "parentbased_always_off"])
def test_the_ratio_is_applied_once_and_keeps_each_trace_whole(collector, monkeypatch, sampler):
    monkeypatch.setenv("OTEL_TRACES_SAMPLER", sampler)
    monkeypatch.setenv("OTEL_TRACES_SAMPLER_ARG", "0.5")
    traces = [sorted(spans) for spans in trace_runs(collector, 400) if spans]
    assert 140 < len(traces) < 260  # six standard deviations
    assert [names for names in traces if names != ["attempt debug.echo", "fire", "run", "send default"]] == []


def test_the_sampler_always_off_traces_no_run(collector, monkeypatch):
    monkeypatch.setenv("OTEL_TRACES_SAMPLER", "always_off")
    assert trace_runs(collector, 2) == [{}, {}]


@pytest.mark.parametrize(("sampler", "is_traced"), [("traceidratio", False), ("parentbased_traceidratio", True)])
def test_the_sampler_decides_whether_a_request_follows_its_client(collector, monkeypatch, sampler, is_traced):
    monkeypatch.setenv("OTEL_TRACES_SAMPLER", sampler)
    monkeypatch.setenv("OTEL_TRACES_SAMPLER_ARG", "0")
    tracing.start("web")
    with tracing.request("GET /tasks", [("traceparent", f"00-{'1' * 32}-{'2' * 16}-01")]) as span:
        assert span.is_recording() == is_traced

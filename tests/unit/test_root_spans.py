"""The root span of a run's trace, which is created after its children."""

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
    yield collector
    tracing.stop()
    settings.load.cache_clear()
    collector.server.shutdown()
    collector.server.server_close()


def trace_runs(collector, count):
    """Return the spans that the collector receives for each of `count` runs, by name."""
    references = [RunReference(task=uuid4(), run=uuid4(), slot=clock.now(), attempt=1) for _ in range(count)]
    tracing.start("worker")
    for reference in references:
        with tracing.attempt(reference, "debug.echo"):
            tracing.ended(reference, "succeeded")
    tracing.stop()
    return [{span.name: span for _, span in collector.spans[reference.run.hex]} for reference in references]


def test_the_root_span_has_no_parent_and_is_the_parent_of_the_attempt(collector):
    for spans in trace_runs(collector, 2):
        assert spans["run"].parent_span_id == b""
        assert spans["attempt debug.echo"].parent_span_id == spans["run"].span_id


@pytest.mark.parametrize("sampler", ["parentbased_traceidratio", "parentbased_always_off", "traceidratio"])
def test_the_sampler_of_the_user_keeps_a_trace_whole(collector, monkeypatch, sampler):
    monkeypatch.setattr(tracing, "_ratio", lambda: 1.0)
    monkeypatch.setenv("OTEL_TRACES_SAMPLER", sampler)
    monkeypatch.setenv("OTEL_TRACES_SAMPLER_ARG", "0.625")  # this ratio accepts half of all UUIDs
    traces = [sorted(spans) for spans in trace_runs(collector, 60) if spans]
    assert traces
    assert [names for names in traces if names != ["attempt debug.echo", "run"]] == []

"""Sets up OpenTelemetry's SDK. Imported only if traces are sent, because it costs each process 10 MB."""

import logging
import threading
import time
from typing import Any

from opentelemetry.context import Context
from opentelemetry.exporter.otlp.proto.http import trace_exporter
from opentelemetry.sdk.resources import Resource
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import BatchSpanProcessor
from opentelemetry.sdk.trace.id_generator import RandomIdGenerator
from opentelemetry.sdk.trace.sampling import Sampler, SamplingResult
from opentelemetry.trace import NonRecordingSpan, SpanContext, set_span_in_context

EXPORT_INTERVAL = 1_000
"""Milliseconds between two exports. If the process is killed, the spans since the last export are lost."""

SAMPLING_CONTEXT = "punctual.sampling_context"
"""The key under which the context of a root span holds the context of its children."""

LOG_INTERVAL = 3_600.0
"""Seconds between two log lines about failed exports. Otherwise each process would log every second until the collector
is available again."""


class RareMessages(logging.Filter):
    """Drops all messages within LOG_INTERVAL seconds after the last one."""

    next_at = 0.0

    def filter(self, _record: logging.LogRecord) -> bool:
        is_due = time.monotonic() >= self.next_at
        if is_due:
            self.next_at = time.monotonic() + LOG_INTERVAL
        return is_due


class Ids(RandomIdGenerator):
    """Creates random ids, except for the root span of a run.

    The ids of the root span are derived from the run's id, so that other processes can refer to it.
    """

    def __init__(self) -> None:
        self.next = threading.local()

    def prepare_root(self, root: SpanContext) -> Context:
        """Give these ids to the next span of the calling thread. Return the context in which that span must start."""
        self.next.trace_id = root.trace_id
        self.next.span_id = root.span_id
        return Context({SAMPLING_CONTEXT: set_span_in_context(NonRecordingSpan(root), Context())})

    def generate_trace_id(self) -> int:
        chosen_id: int | None = self.next.__dict__.pop("trace_id", None)
        return chosen_id or super().generate_trace_id()

    def generate_span_id(self) -> int:
        chosen_id: int | None = self.next.__dict__.pop("span_id", None)
        return chosen_id or super().generate_span_id()


class RunSampler(Sampler):
    """Samples the root span of a run like its children. Otherwise OTEL_TRACES_SAMPLER could drop only the root."""

    def __init__(self, configured: Sampler) -> None:
        self.configured = configured

    def should_sample(self, parent_context: Any, *args: Any, **kwargs: Any) -> SamplingResult:
        context = (parent_context or {}).get(SAMPLING_CONTEXT, parent_context)
        return self.configured.should_sample(context, *args, **kwargs)

    def get_description(self) -> str:
        return self.configured.get_description()


_RARE_MESSAGES = RareMessages()


def provider(kind: str, address: str, ids: Ids) -> TracerProvider:
    """Return the provider of this process's tracer. It sends the spans to the collector at this address."""
    resource = Resource.create({"service.name": f"punctual-{kind}"})
    configured = TracerProvider(resource=resource, shutdown_on_exit=False).sampler  # from OTEL_TRACES_SAMPLER
    tracers = TracerProvider(resource=resource, id_generator=ids, sampler=RunSampler(configured))
    logging.getLogger(trace_exporter.__name__).addFilter(_RARE_MESSAGES)
    exporter = trace_exporter.OTLPSpanExporter(endpoint=f"{address.rstrip('/')}/v1/traces", timeout=5)
    tracers.add_span_processor(BatchSpanProcessor(exporter, schedule_delay_millis=EXPORT_INTERVAL))
    return tracers

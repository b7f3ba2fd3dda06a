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
from opentelemetry.sdk.trace.sampling import ALWAYS_OFF, ALWAYS_ON, Sampler, SamplingResult
from opentelemetry.trace import SpanContext

EXPORT_INTERVAL = 1_000
"""Milliseconds between two exports. If the process is killed, the spans since the last export are lost."""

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
        return Context()

    def generate_trace_id(self) -> int:
        chosen_id: int | None = self.next.__dict__.pop("trace_id", None)
        return chosen_id or super().generate_trace_id()

    def generate_span_id(self) -> int:
        chosen_id: int | None = self.next.__dict__.pop("span_id", None)
        return chosen_id or super().generate_span_id()


class RunSampler(Sampler):
    """Keeps the spans of the runs that `tracing.is_sampled` has chosen, unless OTEL_TRACES_SAMPLER is `always_off`.

    The configured sampler would apply the ratio again, and to bits of the run's UUID that are not random.
    """

    def __init__(self, configured: Sampler) -> None:
        self.configured = configured

    def should_sample(  # type: ignore[override]  # the SDK passes all arguments by position
        self, parent_context: Any, trace_id: int, name: str, kind: Any = None, attributes: Any = None, *rest: Any
    ) -> SamplingResult:
        is_kept = "punctual.run" in (attributes or {}) and self.configured is not ALWAYS_OFF
        sampler = ALWAYS_ON if is_kept else self.configured
        return sampler.should_sample(parent_context, trace_id, name, kind, attributes, *rest)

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

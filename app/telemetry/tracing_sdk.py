"""Sets up OpenTelemetry's SDK. Imported only if traces are sent, because it costs each process 10 MB."""

import logging
import threading
import time

from opentelemetry.exporter.otlp.proto.http import trace_exporter
from opentelemetry.sdk.resources import Resource
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import BatchSpanProcessor
from opentelemetry.sdk.trace.id_generator import RandomIdGenerator
from opentelemetry.sdk.trace.sampling import ALWAYS_OFF, ALWAYS_ON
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

    def prepare_root(self, root: SpanContext) -> None:
        """Give these ids to the next span of the calling thread."""
        self.next.trace_id = root.trace_id
        self.next.span_id = root.span_id

    def generate_trace_id(self) -> int:
        chosen_id: int | None = self.next.__dict__.pop("trace_id", None)
        return chosen_id or super().generate_trace_id()

    def generate_span_id(self) -> int:
        chosen_id: int | None = self.next.__dict__.pop("span_id", None)
        return chosen_id or super().generate_span_id()


_RARE_MESSAGES = RareMessages()


def providers(kind: str, address: str, ids: Ids) -> tuple[TracerProvider, TracerProvider]:
    """Return the providers for requests and for runs. Both send their spans to the collector at this address."""
    resource = Resource.create({"service.name": f"punctual-{kind}"})
    requests = TracerProvider(resource=resource, shutdown_on_exit=False)  # its sampler is OTEL_TRACES_SAMPLER
    # `tracing.is_sampled` has applied the ratio. A sampler would apply it again, to bits of a UUID that are not random.
    sampler = ALWAYS_OFF if requests.sampler is ALWAYS_OFF else ALWAYS_ON
    runs = TracerProvider(resource=resource, id_generator=ids, sampler=sampler)
    logging.getLogger(trace_exporter.__name__).addFilter(_RARE_MESSAGES)
    exporter = trace_exporter.OTLPSpanExporter(endpoint=f"{address.rstrip('/')}/v1/traces", timeout=5)
    processor = BatchSpanProcessor(exporter, schedule_delay_millis=EXPORT_INTERVAL)
    requests.add_span_processor(processor)
    runs.add_span_processor(processor)
    return requests, runs

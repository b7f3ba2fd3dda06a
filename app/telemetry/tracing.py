"""Traces each run from its slot to its last attempt, and sends the spans to OTEL_EXPORTER_OTLP_ENDPOINT if that is set.

The id of a run is also the id of its trace. So all beats and workers add spans to the same trace without sending each
other a trace id. A request that starts a run by hand has its own trace, which is linked to the trace of the run.
"""

from collections.abc import Iterable, Iterator, MutableMapping
from contextlib import AbstractContextManager, contextmanager, nullcontext
from datetime import datetime
from functools import cache
from typing import Any
from uuid import UUID

from opentelemetry import propagate, trace
from opentelemetry.context import Context
from opentelemetry.trace import Link, NonRecordingSpan, Span, SpanContext, SpanKind, Status, StatusCode, TraceFlags

from app import settings
from app.messages import RunReference

SAMPLED = TraceFlags(TraceFlags.SAMPLED)
RANDOM_BITS = 48
"""The first bits of a run's id are random. The bits after them hold the version of the UUID."""


class _Tracing:
    """The tracers of this process. `tracer` is for runs, and is None if traces are not sent."""

    tracer: trace.Tracer | None = None
    request_tracer: trace.Tracer
    provider: Any = None
    ids: Any = None


def start(kind: str) -> None:
    """Start to send the spans of this process. `kind` is web, beat or worker. Call it again after a fork."""
    config = settings.load()
    if not config.OTEL_EXPORTER_OTLP_ENDPOINT:
        return
    from app.telemetry import tracing_sdk  # noqa: PLC0415 - saves memory if traces are not sent

    _Tracing.ids = tracing_sdk.Ids()
    requests, _Tracing.provider = tracing_sdk.providers(kind, config.OTEL_EXPORTER_OTLP_ENDPOINT, _Tracing.ids)
    _Tracing.request_tracer = requests.get_tracer("punctual")
    _Tracing.tracer = _Tracing.provider.get_tracer("punctual")


def stop() -> None:
    """Send the remaining spans."""
    if _Tracing.provider is not None:
        _Tracing.provider.shutdown()
        _Tracing.provider = _Tracing.tracer = None


@contextmanager
def request(name: str, headers: Iterable[tuple[str, str]]) -> Iterator[Span | None]:
    """Trace a request to a web process. If the client sent the id of a trace, the span belongs to that trace."""
    if _Tracing.tracer is None:
        yield None
        return
    parent = propagate.extract({key.lower(): value for key, value in headers})
    with _Tracing.request_tracer.start_as_current_span(name, parent, kind=SpanKind.SERVER) as span:
        yield span


def fired(task: UUID, run: UUID, slot: datetime) -> None:
    """Trace that a run was recorded. If a request started it by hand, the traces of both are linked."""
    if _Tracing.tracer is None or not is_sampled(run):
        return
    request = trace.get_current_span()
    context = request.get_span_context()
    links = [Link(context)] if context.is_valid else []
    start = None if context.is_valid else _nanoseconds(slot)
    attributes = {"punctual.run": str(run), "punctual.task": str(task)}
    _Tracing.tracer.start_span("fire", _within(run), start_time=start, attributes=attributes, links=links).end()
    if context.is_valid:
        request.add_link(_root(run))


def sent(reference: RunReference, queue: str, headers: dict[str, Any]) -> None:
    """Trace that a run's message is sent. Add the trace to the headers, for workers of other apps."""
    if _Tracing.tracer is None or not is_sampled(reference.run):
        return
    attributes = _attributes(reference) | {
        "messaging.system": "celery",
        "messaging.destination.name": queue,
        "messaging.message.id": str(reference.run),
    }
    span = _Tracing.tracer.start_span(
        f"send {queue}", _within(reference.run), kind=SpanKind.PRODUCER, attributes=attributes
    )
    propagate.inject(headers, context=trace.set_span_in_context(span))
    span.end()


def attempt(reference: RunReference, target: str) -> AbstractContextManager[None]:
    """Trace an attempt. Spans that the target creates belong to it. An exception marks it as failed."""
    if _Tracing.tracer is None or not is_sampled(reference.run):
        return nullcontext()
    return _span_of_attempt(_Tracing.tracer, reference, target)


@contextmanager
def _span_of_attempt(tracer: trace.Tracer, reference: RunReference, target: str) -> Iterator[None]:
    with tracer.start_as_current_span(
        f"attempt {target}",
        _within(reference.run),
        kind=SpanKind.CONSUMER,
        attributes=_attributes(reference),
        record_exception=False,
        set_status_on_exception=False,  # it would contain the message of the exception, which may be secret
    ) as span:
        try:
            yield
        except BaseException as exc:
            span.set_status(Status(StatusCode.ERROR, type(exc).__name__))
            raise


def ended(reference: RunReference, state: str) -> None:
    """Trace that a run has ended. This is the root span of its trace, from the slot until now."""
    if _Tracing.tracer is None or not is_sampled(reference.run):
        return
    attributes = _attributes(reference) | {"punctual.state": state}
    _Tracing.ids.prepare_root(_root(reference.run))
    _Tracing.tracer.start_span("run", Context(), start_time=_nanoseconds(reference.slot), attributes=attributes).end()


def inject(headers: MutableMapping[str, str]) -> None:
    """Add the current trace to the headers of a request."""
    if _Tracing.tracer is not None:
        propagate.inject(headers)


def _attributes(reference: RunReference) -> dict[str, Any]:
    return {f"punctual.{name}": value for name, value in reference.log_fields().items()}


def is_traced(run: UUID) -> bool:
    """Return whether this process sends the spans of a run."""
    return _Tracing.tracer is not None and is_sampled(run)


def is_sampled(run: UUID) -> bool:
    """Return whether a run is traced. The decision depends only on the run's id, so all processes agree."""
    return run.int >> (128 - RANDOM_BITS) < int(_ratio() * 2**RANDOM_BITS)


@cache
def _ratio() -> float:
    return settings.load().OTEL_TRACES_SAMPLER_ARG


def _within(run: UUID) -> Context:
    """Return the context for a new span in a run's trace."""
    return trace.set_span_in_context(NonRecordingSpan(_root(run)))


def _root(run: UUID) -> SpanContext:
    """Return the root span of a run's trace."""
    return SpanContext(trace_id=run.int, span_id=run.int & (2**64 - 1), is_remote=True, trace_flags=SAMPLED)


def _nanoseconds(moment: datetime) -> int:
    return int(moment.timestamp() * 1_000_000_000)

"""Starts Sentry and OpenTelemetry, and tries each kind of thread. MONITORS_URL receives their data.

As a program, it loads the libraries in the order of its arguments, and prints what the threads see.
"""

import json
import os
import queue
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime

import sentry_sdk
from opentelemetry import baggage, context
from opentelemetry.instrumentation.threading import ThreadingInstrumentor

import punctual

RUN = punctual.CurrentRun(id="1", task_id="2", task_name="report", scheduled_for=datetime(2000, 1, 1, tzinfo=UTC))


def dsn():
    return os.environ["MONITORS_URL"].replace("//", "//key@") + "/1"


def start_sentry():
    from sentry_sdk.integrations.celery import CeleryIntegration  # noqa: PLC0415 - the program does not need it

    sentry_sdk.init(dsn(), integrations=[CeleryIntegration(monitor_beat_tasks=True)])


def start_opentelemetry():
    from opentelemetry.exporter.otlp.proto.http.trace_exporter import OTLPSpanExporter  # noqa: PLC0415 - as above
    from opentelemetry.instrumentation.celery import CeleryInstrumentor  # noqa: PLC0415
    from opentelemetry.sdk.trace import TracerProvider, export  # noqa: PLC0415

    provider = TracerProvider()
    exporter = OTLPSpanExporter(os.environ["MONITORS_URL"] + "/v1/traces")
    provider.add_span_processor(export.BatchSpanProcessor(exporter, schedule_delay_millis=200))
    CeleryInstrumentor().instrument(tracer_provider=provider)
    ThreadingInstrumentor().instrument()


def start_punctual():
    """Let Punctual patch the threads now, as the first run of a process does."""
    with punctual.running(RUN):
        pass


def in_threads(function):
    """Return the result of a function in each kind of thread."""
    results = queue.SimpleQueue()

    def call():
        results.put(function())

    class Subclass(threading.Thread):
        def run(self):
            call()

    with ThreadPoolExecutor(1) as pool:
        starts = {
            "thread": threading.Thread(target=call).start,
            "subclass": Subclass().start,
            "timer": threading.Timer(0, call).start,
            "nested": threading.Thread(target=threading.Thread(target=call).start).start,
            "pool": lambda: pool.submit(call),
            "used pool": lambda: pool.submit(call),
        }
        seen = {}
        for kind, start in starts.items():
            start()
            seen[kind] = results.get(timeout=20)
    return seen


def run_id():
    try:
        return punctual.current_run().id
    except RuntimeError:
        return None


def observe():
    scope = sentry_sdk.get_isolation_scope()
    return {
        "run": in_threads(run_id),
        "has_own_scope": in_threads(lambda: sentry_sdk.get_isolation_scope() is not scope),
        "baggage": in_threads(lambda: baggage.get_baggage("tenant")),
    }


if __name__ == "__main__":
    patches = {  # only the parts for threads, because the others take seconds to import
        "sentry": lambda: sentry_sdk.init(dsn(), auto_enabling_integrations=False),
        "opentelemetry": ThreadingInstrumentor().instrument,
        "punctual": start_punctual,
    }
    for name in sys.argv[1:]:
        patches[name]()
    context.attach(baggage.set_baggage("tenant", "acme"))
    with punctual.running(RUN):
        inside = observe()
    print(json.dumps([inside, observe()]))

"""The choice of traced runs, and log messages about an unavailable collector."""

import logging
from uuid import uuid4, uuid5

import pytest

from app.telemetry import tracing, tracing_sdk


@pytest.mark.parametrize("share", [0.0, 0.1, 0.5, 1.0])
def test_the_configured_share_of_runs_is_traced_for_random_and_derived_ids(share, monkeypatch):
    monkeypatch.setattr(tracing, "_ratio", lambda: share)
    task = uuid4()
    for ids in ([uuid4() for _ in range(4000)], [uuid5(task, str(number)) for number in range(4000)]):
        assert sum(map(tracing.is_sampled, ids)) / len(ids) == pytest.approx(share, abs=0.05)


def test_failed_exports_are_logged_only_once(caplog):
    _, of_runs = tracing_sdk.providers("web", "http://127.0.0.1:1", tracing_sdk.Ids())
    of_runs.shutdown()
    for _ in range(3):
        logging.getLogger("opentelemetry.exporter.otlp.proto.http.trace_exporter").warning("Transient error")
    assert caplog.messages == ["Transient error"]

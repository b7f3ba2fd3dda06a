"""An outage of the broker is notified, even if no run is late."""

from datetime import timedelta

import pytest
from support import receivers

from app.enums import NodeKind
from app.monitoring import nodes


@pytest.mark.parametrize("shard_count", [1, 2])
def test_the_start_and_the_end_of_an_outage_are_notified_once(system, configure):
    with receivers.sink() as sink:
        configure(PUNCTUAL_HTTP_ALLOW_PRIVATE="on", PUNCTUAL_NOTIFY_WEBHOOK=sink.url)
        with system.broker.outage():
            system.run_until(lambda: sink.posts, within=90, step=3)
            assert "No beat can reach the broker" in str(sink.posts)
            assert [each["kind"] for each in system.get("/cluster")["obstacles"]] == ["broker_unavailable"]
        system.run_until(lambda: "punctual.broker recovered" in str(sink.posts), within=60, step=3)
        assert len(sink.posts) == 2


@pytest.mark.thorough
def test_failovers_of_the_broker_open_no_incident(system):
    for _ in range(2):
        with system.broker.outage():
            system.run_for(21, step=3)
        system.run_for(6, step=3)
    assert system.get("/incidents")["items"] == []


@pytest.mark.thorough
def test_one_beat_without_the_broker_opens_no_incident(system):
    with system.broker.outage():
        for _ in range(15):
            nodes.announce(None, NodeKind.BEAT, "beat@other", timedelta(0), {"lacks_broker": False})
            system.run_for(3, step=3)
    assert system.get("/incidents")["items"] == []


@pytest.mark.thorough
def test_no_queue_is_blamed_during_an_outage(system):
    system.run_for(6, step=3)
    system.worker.processes = 0
    with system.broker.outage():
        system.create()
        system.run_for(60, step=3)
        assert [each["kind"] for each in system.get("/cluster")["obstacles"]] == ["broker_unavailable"]

"""`punctual doctor` checks each shard."""

import pytest
from support.browsing import add_node

from app import shards
from deploy.server.commands.doctor import servers


@pytest.fixture
def served(two):
    """Two shards, of which only the first has a beat."""
    add_node("beat", buckets=[1])
    for shard in (0, 1):
        with shards.on(shard):
            add_node("worker", queues=["default"], processes=2)
    return two


def troubles():
    findings = servers.databases()
    return [(each.text, each.remedy) for each in findings if each.remedy]


def test_a_beat_of_one_shard_does_not_count_for_another(served):
    assert [text for text, _ in troubles()] == ["shard 1: No beat is running, so no task starts."]


def test_a_shard_that_is_down_is_named_with_its_setting(served):
    with served.stopped(1):
        [(text, remedy)] = troubles()
    assert text.startswith("shard 1: does not answer")
    assert remedy == "Start it, or correct URL 1 of PUNCTUAL_SHARD_URLS."


def test_swapped_urls_are_not_taken_for_an_outage(served):
    served.use(served.urls[::-1])
    assert troubles()[0][1] == "DATABASE_URL: this database is shard 1, not 0. Correct the order of the URLs."

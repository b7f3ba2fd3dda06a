"""Beats and workers announce their release, and new features wait for all of them."""

from datetime import timedelta

import pytest
from sqlalchemy import select
from support.browsing import add_node

from app import db
from app.dispatch import batching
from app.enums import NodeKind
from app.models import Node
from app.monitoring import nodes, releases

pytestmark = pytest.mark.usefixtures("database")


def announce_worker(*queues):
    nodes.announce(None, NodeKind.WORKER, "new", timedelta(0), {"queues": queues, "processes": 1})


def test_a_worker_announces_the_key_that_the_previous_release_looks_for():
    announce_worker("default")
    with db.transaction() as session:
        assert session.scalar(select(Node.details.has_key("message_options")))


def test_short_batches_go_only_to_queues_without_a_worker_of_the_previous_release():
    announce_worker("default", "reports")
    add_node("worker", "old", queues=["reports"], processes=1, message_options=True)
    assert batching._read(batching.Throughput(durations={}, processes={})).short_queues == {"default"}


@pytest.mark.parametrize(("release", "is_refused"), [((0, 9), True), ((0, 10), False), ((1, 0), False)])
def test_a_new_row_refuses_its_field_while_an_earlier_release_runs(client, monkeypatch, release, is_refused):
    monkeypatch.setattr(releases, "FEATURES", [releases.Feature((0, 10), "task", ("description",))])
    add_node("beat", "beat@other", release=release)
    task = {"target": "debug.echo", "schedule": {"type": "manual"}}
    created = client.post("/api/v1/tasks", json=task).json
    for answer in (
        client.post("/api/v1/tasks", json=task | {"description": "new"}),
        client.patch(f"/api/v1/tasks/{created['id']}", json={"description": "new"}),
    ):
        assert (answer.status_code == 422) == is_refused
        assert ("beat@other runs an earlier release" in answer.text) == is_refused

"""Calls, reports, claims and deferred calls of other apps reach their shards, also while one is down."""

import json
from uuid import UUID, uuid4

import pytest
from celery.exceptions import Ignore
from support.firing import fire
from support.obstacles import target
from support.shards import create_in, key_for, scalar, shard_of

from app import shards
from app.broker import celery_app
from app.broker.apps import deferred_inbox, run_signatures
from app.messages import CALLS_QUEUE
from punctual.celery.shared import claims
from workers.apps import app_claims, app_reports, remote_api, shard_calls
from workers.apps.deferred_calls import DeferredCallRouter, DeferredCalls
from workers.node import announcements
from workers.targets import upstream

HOURLY = {"target": "debug.echo", "schedule": {"type": "interval", "every": 3600}}


@pytest.fixture(autouse=True)
def _app(two, configure):
    configure(PUNCTUAL_EXTERNAL_TARGETS="shop.*@shop")


@pytest.fixture
def connection():
    """A connection to the broker, whose queues for the shards are empty before and afterwards."""
    with deferred_inbox.connect() as connection:
        channel = connection.default_channel

        def delete_queues():
            for name in ("shard1.punctual", "punctual.deferred.shard0", "punctual.deferred.shard1"):
                channel.queue_delete(name) if celery_app.is_amqp() else channel.client.delete(name)

        delete_queues()
        yield connection
        delete_queues()


@pytest.fixture
def take_forwarded(connection, eventually):
    """Return a function that takes the next message from the queue of shard 1."""
    with shards.on(1):
        queue = celery_app.queue(CALLS_QUEUE)(connection.default_channel)
    return lambda: eventually(lambda: queue.get(no_ack=True, accept=["application/json"]))


@pytest.fixture
def references(client, postbox):
    """The references of one fired run of the app in each shard."""
    for shard in (0, 1):
        task = create_in(client, shard, target="shop.sell", schedule={"type": "now"})
        with shards.on(shard):
            fire(postbox.publish, [UUID(task["id"])])
    return [run_signatures.sign(message.reference).encode() for message in postbox.sent]


def ask(task, /, message_id=None, **kwargs):
    task.push_request(id=message_id or str(uuid4()), args=[], reply_to="caller", called_directly=False)
    try:
        return task(**kwargs)
    finally:
        task.pop_request()


def states():
    return [scalar(shard, "SELECT state FROM runs") for shard in (0, 1)]


def successes(references):
    return [{"kind": "succeeded", "run": run, "age": 0, "result": None} for run in references]


def test_calls_find_tasks_and_runs_in_another_shard():
    key = key_for(1)["Idempotency-Key"]
    task = ask(remote_api.create_task, name="far", idempotency_key=key, **HOURLY)
    run = ask(remote_api.run_task, task="far")
    assert shard_of(task) == 1
    assert ask(remote_api.get_run, run=run["id"])["task_id"] == ask(remote_api.get_task, task=task["id"])["id"]
    assert len({ask(remote_api.delete_task, message_id="twice", task="far")["id"] for _ in range(2)}) == 1


def test_a_call_for_an_unavailable_shard_waits_in_its_queue(client, two, take_forwarded):
    task = create_in(client, 1)
    with two.stopped(1), pytest.raises(Ignore):
        ask(remote_api.pause_task, message_id="m", task=task["id"])
    message = take_forwarded()
    assert (message.headers["task"], message.headers["id"]) == ("punctual.pause_task", "m")
    assert (message.payload[1], message.properties["reply_to"]) == ({"task": task["id"]}, "caller")


def test_the_warnings_of_a_call_do_not_wait_for_another_shard(client, two):
    announcements.announce_targets([target("upstream.wait", upstream.wait, only_waits=True)])
    far = create_in(client, 1)
    follower = create_in(client, 0, schedule={"type": "after", "task": far["id"]})
    wait = create_in(client, 0, target="upstream.wait", kwargs={"tasks": [far["id"]]})
    with two.stopped(1):
        for task in (follower, wait):
            ask(remote_api.pause_task, task=task["id"])
            assert ask(remote_api.resume_task, task=task["id"])["state"] == "active"
            assert ask(remote_api.change_task, task=task["id"], priority=1)["priority"] == 1
            assert ask(remote_api.run_task, task=task["id"])["task_id"] == task["id"]


def test_one_message_reports_to_both_shards(references):
    target = {"name": "shop.sell", "signature": "()", "parameters": [], "documentation": ""}
    held = {"kind": "held", "runs": references, "dropped": [], "queues": ["shop"]}
    answer = ask(app_reports.report, reports=[{"kind": "targets", "targets": [target]}, held], worker="w", sent_at=None)
    assert answer["stop"] == []  # a shard would report the runs of another one as lost
    assert [scalar(shard, "SELECT count(*) FROM targets WHERE queue = 'shop'") for shard in (0, 1)] == [1, 1]
    ask(app_reports.report, reports=successes(references), worker="w", sent_at=None)
    assert states() == ["succeeded", "succeeded"]


def test_reports_for_an_unavailable_shard_wait_and_do_not_hold_up_the_others(references, two, take_forwarded):
    with two.stopped(1):
        ask(app_reports.report, reports=successes(references), worker="w", sent_at=None)
    assert states() == ["succeeded", "queued"]
    ask(app_reports.report, **take_forwarded().payload[1])
    assert states() == ["succeeded", "succeeded"]


def test_a_start_without_an_answer_is_recorded_before_a_copy_is_claimed(references, two):
    def entry(run, kind="claim"):
        return {"kind": kind, "id": str(claims.make_id(0, 0, 0)), "run": run, "continues": False}

    answerer = shard_calls.Claims(app_claims.answer)
    with two.stopped(1):
        first = entry(references[0])
        answers = answerer.answer([entry(references[1], "started"), first], "w")
    assert answers == {first["id"]: {"answer": "granted"}}
    assert list(answerer.answer([entry(references[1])], "w").values()) == [{"answer": "taken"}]


def deferred_call(shard):
    while shards.of_task(key := uuid4()) != shard:
        pass
    return {
        "key": str(key),
        "at": "2100-01-01T00:00:00+00:00",
        "queue": "shop",
        "body": json.dumps([[], {}, {"callbacks": None, "errbacks": None}]),
        "headers": {"id": str(key), "task": "shop.sell", "retries": 0},
        "reply_to": "caller",
        "priority": 0,
    }


@pytest.mark.slow
def test_deferred_calls_and_revocations_reach_their_shards_in_order(connection, eventually):
    kept, revoked = deferred_call(0), deferred_call(1)
    bodies = [json.dumps(each).encode() for each in (kept, revoked, {"revoke": [revoked["key"]]})]
    DeferredCallRouter().store(connection, bodies)
    for shard in (0, 1):
        with shards.on(shard), deferred_inbox.connect() as own:
            batches = deferred_inbox.batches_of(own, shard)
            DeferredCalls().store(own, eventually(batches.__next__))
    assert [scalar(shard, "SELECT string_agg(state, ',') FROM tasks") for shard in (0, 1)] == ["active", "deleted"]

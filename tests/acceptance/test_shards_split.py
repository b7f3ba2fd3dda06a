"""A database of the previous release is split with a streaming standby, while runs are open."""

import json
from collections import Counter
from contextlib import closing, contextmanager
from datetime import UTC, datetime, timedelta
from uuid import UUID

import pytest
import releases
from releases.system import System
from support.shards import connect
from support.stack import ENDED, parse
from support.stores import poll

from app.redis import clients
from deploy.server.backups import restore
from deploy.server.shards.addresses import Addresses
from deploy.server.splitting import plan
from deploy.server.stores import embedded_stores
from deploy.server.supervisor import StartError
from drill import postgres_failover, servers
from drill.stack import split

pytestmark = [pytest.mark.campaign, pytest.mark.timeout(600)]

PERIOD = 2
TASKS = 16
EVERY_SLOT = {"target": "debug.echo", "overlap": "allow", "catchup": {"policy": "all"}}
RETRYING = {"target": "debug.fail", "retry": {"max_attempts": 2, "backoff": 30, "backoff_max": 30, "jitter": False}}


@contextmanager
def primary_and_standby():
    """Yield the URLs of the migrated database of the last release, and of its standby."""
    with embedded_stores.temporary_folder() as folder, postgres_failover.running_node(folder / "0") as primary:
        servers.make_database(primary.server)
        releases.load(releases.NAMES[-1], primary.url)
        restore.migrate(primary.url)
        postgres_failover.copy(primary, folder / "1")
        with postgres_failover.running_node(folder / "1") as standby:
            assert not standby.leads()
            yield primary.url, standby.url


@pytest.fixture
def urls(template):
    with primary_and_standby() as urls, closing(clients.connect()) as redis:
        redis.flushdb()
        yield urls
        redis.flushdb()


def create_in_both_halves(system, fields):
    """Create tasks until each future shard has half of TASKS or more. Return their ids."""
    ids = []
    while min(sum(UUID(id_).int % 2 == shard for id_ in ids) for shard in (0, 1)) < TASKS // 2:
        ids.append(system.api.post("/tasks", json=fields).raise_for_status().json()["id"])
    return ids


def runs_of(system, task):
    return list(system.items(f"/tasks/{task}/runs").values())


def have_a_run(system, tasks, state):
    return all(system.items(f"/tasks/{task}/runs", state=state) for task in tasks)


def stored_runs(urls):
    """Return the id of each run in each shard's own table, with the shard and the task."""
    found = []
    for shard, url in enumerate(urls):
        with connect(url) as connection:
            found += [(shard, *row) for row in connection.execute("SELECT id, task_id FROM public.runs")]
    return found


def test_each_slot_has_one_run_after_a_split_with_a_standby(urls):
    with System(urls[0]) as before:
        before.start("web", "beat")
        with before.start("worker"):
            retrying = create_in_both_halves(before, RETRYING | {"schedule": {"type": "now"}})
            anchor = datetime.now(UTC).replace(microsecond=0)
            schedule = {"type": "interval", "every": PERIOD, "anchor": anchor.isoformat()}
            recurring = create_in_both_halves(before, EVERY_SLOT | {"schedule": schedule})
            poll(lambda: have_a_run(before, retrying, "retrying"), within=60, every=0.5)
            poll(lambda: have_a_run(before, recurring, "succeeded"), within=60, every=0.5)
        # the worker was killed, so the next runs stay in the queue that shard 1 will not read
        poll(lambda: have_a_run(before, recurring, "queued"), within=60, every=0.5)
        known = before.content()
        assert have_a_run(before, retrying, "retrying")

    with System(urls[0]) as first, System(urls[0]) as second:
        first.env["PUNCTUAL_SHARD_URLS"] = urls[1]
        second.env |= {"PUNCTUAL_SHARD_URLS": urls[1], "PUNCTUAL_SHARD": "1"}
        assert "is a standby of shard 0, and is promoted" in split(first.env)
        first.start("web", "beat", "worker")
        second.start("beat", "worker")
        until = datetime.now(UTC) + timedelta(seconds=PERIOD)

        for task in recurring:
            runs = poll(lambda task=task: ended_until(first, task, until), within=60, every=0.5)
            slots = sorted(parse(run["scheduled_for"]) for run in runs)
            assert slots == [slots[0] + timedelta(seconds=PERIOD * number) for number in range(len(slots))]
            assert {run["state"] for run in runs} == {"succeeded"}
        poll(lambda: have_a_run(first, retrying, "failed"), within=60, every=0.5)
        assert [run["attempt"] for task in retrying for run in runs_of(first, task)] == [2] * len(retrying)

        assert first.items("/tasks").keys() >= known["tasks"].keys()
        assert first.items("/audit").keys() >= known["audit"].keys()
        for id_, run in known["runs"].items():
            after = first.get(f"/runs/{id_}")
            assert after == run if run["state"] in ENDED else after["scheduled_for"] == run["scheduled_for"]
        assert json.loads(first.call("punctual.cli", "audit", "verify", "--json"))["good"]

        stored = stored_runs(urls)
        assert max(Counter(id_ for _, id_, _ in stored).values()) == 1
        assert {(shard, task.int % 2) for shard, _, task in stored} == {(0, 0), (1, 1)}


def test_the_only_synchronous_standby_is_not_promoted():
    with embedded_stores.temporary_folder() as folder, postgres_failover.running(folder) as pair:
        urls = [node.url for node in pair.nodes]
        restore.migrate(urls[0])
        refusal = pytest.raises(StartError, match="commits of shard 0 would wait for a synchronous standby")
        with refusal, plan.check(Addresses(urls=urls, link_urls=urls, buckets=16)):
            pass


def ended_until(system, task, until):
    """Return the runs of a task up to a time, once it has a later one and these have ended."""
    runs = runs_of(system, task)
    earlier = [run for run in runs if parse(run["scheduled_for"]) <= until]
    return earlier if len(earlier) < len(runs) and all(run["state"] in ENDED for run in earlier) else None

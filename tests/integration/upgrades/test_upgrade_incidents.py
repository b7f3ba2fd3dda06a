"""Open problems of the system survive a rolling upgrade from the release that paused a task for each."""

import os
from contextlib import closing

import pytest
from releases.system import System
from support import chat_services
from support.migrations import migrating
from support.shards import connect
from support.stores import DATABASE, ROOT, new_database, poll

from app.redis import clients
from drill import previous_release

SOURCE = """
    INSERT INTO sources (name, scope, version, holder, lease_until, compared_at, problem, problem_since)
    VALUES (%s, '{}', 1, 'beat@shop', now(), now() + interval '2 days', 'It is wrong.', now() - interval '1 hour')
"""
CARRIERS = "SELECT name FROM tasks WHERE target = 'punctual.source' AND state <> 'deleted'"


def migrate(url, folder):
    with migrating(url, folder) as (job, lines):
        assert job.wait(200) == 0, lines


@pytest.mark.slow
def test_open_incidents_are_not_notified_again_and_still_resolve_their_alerts(template, tmp_path):
    if not previous_release.is_there():
        pytest.skip("needs git, and the history of this repository")
    previous = previous_release.extract(tmp_path / "previous", "2bbd09d")
    with (
        new_database(f"{DATABASE}_rolling") as url,
        closing(clients.connect()) as redis,
        chat_services.serving(tmp_path) as services,
        System(url, previous) as old,
        System(url) as new,
        connect(url) as database,
    ):
        redis.flushdb()
        new.callback(redis.flushdb)
        for system in (old, new):
            system.env |= services.settings | {"PUNCTUAL_NOTIFY_CHANNELS": "pager"}
        old.env["PYTHONPATH"] = os.fspath(previous)

        def keys(action):
            return [event["dedup_key"] for event in services.accepted["pager"] if event["event_action"] == action]

        migrate(url, previous)
        old_processes = old.start("beat", "worker")
        database.execute(SOURCE, ["before"])
        poll(lambda: len(keys("trigger")) == 1, within=40, every=0.3)

        migrate(url, ROOT)
        new.start("web", "beat", "worker")
        database.execute(SOURCE, ["meanwhile"])
        poll(lambda: len(keys("trigger")) == 2, within=40, every=0.3)
        opened = new.items("/incidents", open=1)
        assert len(database.execute(CARRIERS).fetchall()) == len(opened) == 2
        assert new.get("/cluster")["problems"]["paused_tasks"] == []

        old_processes.close()
        database.execute("DELETE FROM nodes WHERE details -> 'release' = '[0, 9]'")  # as after a minute
        poll(lambda: not database.execute(CARRIERS).fetchall(), within=40, every=0.3)
        poll(lambda: all(each["remedy"] for each in new.get("/cluster")["obstacles"]), within=40, every=0.3)
        same = ("task_id", "task_name", "occurrences", "reopened", "closed_at")
        for id_, incident in new.items("/incidents").items():
            assert [incident[field] for field in same] == [opened[id_][field] for field in same]

        database.execute("DELETE FROM sources")
        poll(lambda: len(keys("resolve")) == 2, within=40, every=0.3)
        assert sorted(keys("resolve")) == sorted(keys("trigger"))
        assert [each["resolution"] for each in new.items("/incidents", open=0).values()] == ["recovered"] * 2

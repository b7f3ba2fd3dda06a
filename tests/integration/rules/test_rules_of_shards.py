"""Rules that span shards give the same runs as on one database."""

from datetime import timedelta

import pytest
from support.chains import after
from support.stack import parse

pytestmark = pytest.mark.parametrize("shard_count", [1, 2])


def test_a_chain_runs_from_shard_to_shard(system):
    first = system.create(shard=0, name="first", schedule={"type": "once", "at": system.clock.at(2)})
    second = system.create(shard=1, name="second", schedule=after("first"))
    third = system.create(shard=0, schedule=after("second"))
    runs = system.ended(first, second, third)
    assert [run["state"] for run in runs] == ["succeeded"] * 3
    assert [run["caused_by"] for run in runs] == [None, runs[0]["id"], runs[1]["id"]]


@pytest.mark.slow
def test_closing_a_day_takes_its_slot_from_the_tasks_of_each_shard(system):
    system.call("PUT", "/calendars/office", json={"weekend": []})
    schedule = {"type": "cron", "expression": "0 9 * * *", "calendar": "office"}
    tasks = [system.create(shard=shard, schedule=schedule) for shard in (0, 1)]
    closed = parse(tasks[0]["next_run_at"])
    system.call("PUT", "/calendars/office", json={"weekend": [], "closed": [closed.date().isoformat()]})
    system.run_for(3)
    for slot in (closed, closed + timedelta(days=1)):
        system.advance((slot - system.clock.now()).total_seconds())
        system.run_for(5)
    for task in tasks:
        [run] = system.runs(task)
        assert (run["state"], parse(run["scheduled_for"])) == ("succeeded", closed + timedelta(days=1))


@pytest.mark.slow
def test_the_runs_of_each_shard_start_although_their_messages_are_lost(system, shard_count):
    tasks = [system.create(shard=shard) for shard in range(shard_count)]
    system.tick()
    assert system.broker.lose("default") >= shard_count
    assert {run["state"] for run in system.ended(*tasks)} == {"succeeded"}


@pytest.mark.slow
def test_a_connected_app_executes_the_runs_of_each_shard(system):
    shop = system.add_app()
    system.ended(*(system.create(shard=shard, target="shop.note", args=[shard]) for shard in (0, 1)))
    assert sorted(shop.notes) == [0, 1]


@pytest.mark.slow
def test_each_new_system_is_empty_and_has_its_own_clock(make_system):
    starts = set()
    for _ in range(3):
        with make_system() as system:
            assert system.get("/tasks")["items"] == []
            [run] = system.ended(system.create(shard=1, name="once"), within=0)
            starts.add(run["started_at"])
            system.advance(3600)
    assert len(starts) == 1

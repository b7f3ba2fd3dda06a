"""An import commits in each shard by itself, while beats and workers go on. No follower misses a run of it."""

from contextlib import contextmanager
from contextvars import Context

import pytest
from sqlalchemy import event
from sqlalchemy.orm import Session
from support.chains import TASKS, after

from app import db, errors, shards
from app.shards import followers

pytestmark = pytest.mark.parametrize("shard_count", [2])

YEARLY = {"type": "cron", "expression": "@yearly"}
NOW = {"type": "now"}


def item(name, schedule):
    return {"name": name, "target": "debug.echo", "schedule": schedule, "args": ["new"]}


@contextmanager
def after_each_step(action):
    """Call `action` whenever a request has committed tasks, as another process would."""

    def note(session, *_):
        if session.info.get("wakeups") and session.info["actor"] and "noted" not in session.info:
            session.info["noted"] = True
            db.after_commit(session, lambda: Context().run(action))

    event.listen(Session, "before_commit", note)
    try:
        yield
    finally:
        event.remove(Session, "before_commit", note)


def work_and_tidy(system):
    for shard in (0, 1):
        with shards.on(shard):
            db.run_in_transaction(followers.correct_followed)
    system.run_for(3)


CASES = {
    "a changed task gets a follower": (
        {"first": (0, YEARLY), "last": (1, YEARLY)},
        {"first": NOW, "last": after("first")},
    ),
    "a new task gets followers in both shards": (
        {"last": (0, YEARLY), "last too": (1, YEARLY)},
        {"first": NOW, "last": after("first"), "last too": after("first")},
    ),
    "a follower changes with its predecessor": (
        {"first": (0, YEARLY), "last": (1, after("first"))},
        {"first": NOW, "last": after("first")},
    ),
    "the file leaves out a task in the first shard": (
        {"first": (0, YEARLY), "middle": (0, after("first")), "last": (1, YEARLY)},
        {"first": NOW, "last": after("middle")},
    ),
    "the file leaves out a task in the second shard": (
        {"first": (0, YEARLY), "middle": (1, after("first")), "last": (1, YEARLY)},
        {"first": NOW, "last": after("middle")},
    ),
    "a chain returns to its shard": (
        {"first": (1, YEARLY), "middle": (0, YEARLY), "last": (1, YEARLY)},
        {"first": NOW, "middle": after("first"), "last": after("middle")},
    ),
}
"""The shards and schedules of the present tasks, and the schedules in the file."""


def prepare(system, case):
    present, imported = CASES[case]
    tasks = {name: system.create(shard, name=name, schedule=schedule) for name, (shard, schedule) in present.items()}
    last = [task for name, task in tasks.items() if name.startswith("last")]
    return last, [item(name, schedule) for name, schedule in imported.items()]


@pytest.mark.slow
def test_each_follower_runs_once_with_its_new_definition(make_system):
    results = {}
    for case in CASES:
        with make_system() as system:
            last, items = prepare(system, case)
            with after_each_step(lambda system=system: work_and_tidy(system)):
                system.post("/tasks/import", items=items)
            assert system.clock.elapsed.total_seconds() >= 6, "it has worked between two steps"
            system.run_for(3)
            results[case] = {str([run["result"]["args"] for run in system.runs(task)]) for task in last}
    assert results == {case: {"[['new']]"} for case in CASES}


def import_halfway(system, items):
    def fail():
        raise errors.Unavailable

    with after_each_step(fail):
        assert system.client.post(f"{TASKS}/import", json={"items": items}).status_code == 503
    work_and_tidy(system)


@pytest.mark.slow
def test_a_follower_gets_its_run_if_an_interrupted_import_is_repeated(system):
    [last], items = prepare(system, "a changed task gets a follower")
    import_halfway(system, items)
    assert system.get("/tasks/by-name/first")["state"] == "completed"
    assert [task["name"] for task in system.post("/tasks/import", items=items)["updated"]] == ["last"]
    assert len(system.ended(last, within=3)) == 1


@pytest.mark.slow
def test_a_follower_stops_waiting_for_an_import_that_is_not_repeated(system):
    [last], items = prepare(system, "a follower changes with its predecessor")
    import_halfway(system, items)
    assert system.runs(last) == []
    system.advance(followers.HOLD_TIME.total_seconds())
    [run] = system.ended(last)
    assert run["result"]["args"] == []

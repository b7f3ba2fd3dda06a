"""Followers, timed pauses and skips in the forecast, the agenda and calendar feeds."""

import re
from datetime import timedelta

import pytest
from support.chains import TASKS, after

from app import clock, db, forecast
from app.forecast import batches, groups
from app.models import Duration

HOUR = 3600


@pytest.fixture
def start():
    return clock.now().replace(second=0, microsecond=0)


@pytest.fixture
def extract(register, start):
    anchor = start + timedelta(hours=1)
    return register(name="extract", schedule={"type": "interval", "every": HOUR, "anchor": anchor.isoformat()})


def due(start):
    with db.transaction() as session:
        found = batches.read_first(session, start, 240).groups
    return {group.example: list(groups.due(group, start, 4 * HOUR)) for group in found}


def test_a_follower_is_expected_when_its_predecessors_usually_end(register, extract, start):
    load = register(name="load", schedule=after("extract"))
    register(name="report", schedule=after("load", "ended"))
    register(name="alarm", schedule=after("extract", "failed"))
    with db.transaction() as session:
        for task, seconds in ((extract, 600), (load, 60)):
            known = {"target": "debug.echo", "runs": 9, "newest": start, "computed_at": start}
            session.add(Duration(task_id=task["id"], seconds=seconds, **known))
    assert {name: seconds[0] for name, seconds in due(start).items()} == {
        "extract": HOUR,
        "load": HOUR + 600,
        "report": HOUR + 660,
    }
    assert forecast.compute_agenda(db.transaction).frequent.tasks == 3


def test_pauses_and_skips_apply_to_the_rest_of_the_chain(client, register, extract, start):
    register(name="load", schedule=after("extract"))
    client.post(f"{TASKS}/{extract['id']}/skip", json={"slot": (start + timedelta(hours=3)).isoformat()})
    client.post(f"{TASKS}/{extract['id']}/pause", json={"until": (start + timedelta(hours=2)).isoformat()})
    assert due(start) == {"extract": [2 * HOUR], "load": [2 * HOUR]}
    client.post(f"{TASKS}/{extract['id']}/pause")
    assert due(start) == {}


def test_a_dry_run_counts_the_runs_of_a_follower(client, extract):
    answer = client.post(f"{TASKS}?dry_run=1", json={"target": "debug.echo", "schedule": after("extract")})
    assert answer.json["forecast"]["runs"] in {23, 24}


def test_the_feed_of_a_follower_has_the_slots_that_will_run(client, browser, register, extract, start):
    load = register(name="load", schedule=after("extract"))
    client.post(f"{TASKS}/{extract['id']}/skip")
    address = re.search(r'/calendar/[^"]+', browser.get(f"/tasks/{load['id']}").text)[0]
    starts = re.findall(r"DTSTART:(\w+)", browser.get(address).text)
    assert starts[0] == f"{start + timedelta(hours=2):%Y%m%dT%H%M%SZ}"


def test_a_restricted_key_sees_no_follower_of_another_team(app, register, make_key):
    register(name="extract", labels={"team": "a"}, schedule={"type": "cron", "expression": "0 * * * *"})
    for team in "ab":
        register(labels={"team": team}, schedule=after("extract"))
    totals = []
    for labels in ({}, {"team": "a"}, {"team": "b"}):
        headers = {"Authorization": f"Bearer {make_key(labels=labels)['key']}"}
        totals.append(app.test_client().get("/api/v1/forecast", headers=headers).json["runs"])
    assert totals == [72, 48, 24]

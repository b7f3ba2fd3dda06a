"""The pages and responses of a restricted key do not depend on the tasks of other teams. New routes are included."""

import difflib
import re

import pytest
from sqlalchemy import Engine, event, text
from support.callers import KEY
from support.routes import address_of, all_routes, sign_in

from app import db
from web.access import auth

DAILY = {"type": "cron", "expression": "0 9 1 1 *", "calendar": "office"}
OURS = {"labels": {"team": "a"}, "queue": "default", "limit": "crm"}
VARIANTS = ("/?period=24h", "/?period=7d", "/forecast?queue=default", "/tasks?label=team:a", "/incidents?state=all")

VARYING = re.compile(
    r'value="[\w.-]{20,}"|\d{4}-\d\d-\d\dT[\d:.]+|data-now="[^"]*"|\b[\d.]+ ?ms\b|"(last_tick_age|clock_ahead)":[^,}]*'
)
"""Tokens, and readings of the clock, which moves by microseconds."""


def read_all(app, client, subject):
    addresses = [*VARIANTS]
    for method, rule in all_routes(app):
        if method == "GET" and auth.RULES[rule.endpoint] and (address := address_of(rule, subject)):
            addresses.append(address)
    responses = {address: client.get(address) for address in addresses}
    assert all(response.status_code < 500 for response in responses.values())
    return {address: VARYING.sub("", response.text).replace(",", ",\n") for address, response in responses.items()}


def add_other_team(system, queue):
    """Add tasks whose runs succeed, fail, run, wait for a limit and wait in the broker. No time passes."""
    theirs = {"labels": {"team": "b", "secret": "project"}, "queue": queue}
    system.create(0, schedule={"type": "interval", "every": 60}, **theirs)
    system.create(1, schedule=DAILY, **theirs)
    system.create(0, target="debug.sleep", schedule=DAILY, **theirs)  # its argument is missing
    paused = system.create(1, schedule=DAILY, **theirs)
    system.post(f"/tasks/{paused['id']}/pause", note="their maintenance")
    for shard in (0, 1):
        system.create(shard, **theirs)
        system.create(shard, target="debug.fail", retry={"max_attempts": 1}, **theirs)
    system.settle()
    for shard in (0, 1, 0):
        system.create(shard, limit="crm", **theirs)
        system.create(shard, **theirs)
    system.tick()
    with db.transaction() as session:
        session.execute(
            text("UPDATE rollups SET succeeded = succeeded + 7, started = started + 9, failed = failed + 2")
        )
        busy = '{"running": 3, "async_runs": 2}'
        session.execute(text("UPDATE nodes SET details = details || :busy WHERE kind = 'worker'"), {"busy": busy})


@pytest.mark.parametrize("shard_count", [1, 2])
@pytest.mark.parametrize(
    ("restriction", "queue"), [({"labels": {"team": "a"}}, "default"), ({"queues": ["default"]}, "other")]
)
def test_the_work_of_another_team_changes_no_page_of_a_restricted_key(system, app, restriction, queue):
    for shard in range(len(system.beats)):
        system.add_worker(shard=shard, queues=["other"])
    system.call("PUT", "/calendars/office", json={"weekend": []})
    system.call("PUT", "/limits/crm", json={"concurrency": 1})
    task = system.create(0, name="ours", schedule=DAILY, **OURS)
    system.post(f"/tasks/{task['id']}/run")
    system.create(1, target="debug.fail", retry={"max_attempts": 1}, **OURS)
    system.run_for(6)
    client = sign_in(app, system.post("/keys", name="team", role="editor", **restriction)["key"])
    subject = {"task_id": task["id"], "run_id": system.runs(task)[0]["id"], "name": "office"}
    before = read_all(app, client, subject)
    assert "1 of 2 failed" in before["/"]
    add_other_team(system, queue)
    changes = []
    for address, page in read_all(app, client, subject).items():
        changes += difflib.unified_diff(before[address].splitlines(), page.splitlines(), address, n=0)
    assert not changes, "\n".join(changes)


@pytest.mark.parametrize("shard_count", [1, 2])
def test_a_restricted_key_that_sees_all_tasks_gets_the_figures_of_an_administrator(system, app):
    system.call("PUT", "/limits/crm", json={"concurrency": 1})
    for shard in (0, 1):
        system.create(shard, **OURS)
        system.create(shard, target="debug.fail", retry={"max_attempts": 1}, **OURS)
    system.run_for(6)
    client = sign_in(app, system.post("/keys", name="team", role="viewer", labels=OURS["labels"])["key"])
    for period in ("1h", "24h", "7d"):
        pages = [each.get(f"/?period={period}").text for each in (client, sign_in(app, KEY))]
        ours, of_all = (re.findall(r"Started on time.*|Succeeded.*|\d+ runs?, \d+ failed", page) for page in pages)
        assert ours == of_all
        assert "4 runs, 2 failed" in ours
    for shard in (0, 1, 1):
        system.create(shard, **OURS)
    system.tick()
    [limit] = client.get("/api/v1/limits").json["items"]
    assert (limit["running"], limit["waiting"]) == (1, 2)


@pytest.mark.real_timeouts
def test_the_overview_opens_although_the_runs_of_a_restricted_key_take_too_long_to_count(system, app):
    system.create(labels=OURS["labels"])
    client = sign_in(app, system.post("/keys", name="team", role="viewer", labels=OURS["labels"])["key"])

    def delay(_connection, _cursor, statement, parameters, *_):
        return ("SELECT pg_sleep(5)", {}) if "is_in_period" in statement else (statement, parameters)

    event.listen(Engine, "before_cursor_execute", delay, retval=True)
    try:
        page = client.get("/").text
    finally:
        event.remove(Engine, "before_cursor_execute", delay)
    assert ("Choose a shorter period" in page, "Up next" in page) == (True, True)

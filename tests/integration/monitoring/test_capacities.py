"""Forecast and incidents name the part of the workers that is full. A key's limit keeps a client from filling it."""

from datetime import timedelta

import psycopg
import pytest
from sqlalchemy import make_url, text, update
from support.firing import copy_runs
from support.forecasting import NOON, add_worker_for_a_day, get_forecast, set_duration
from support.incident_rows import LATE, MINUTE, add_run, find_late_runs

from app import db
from app.models import Run, Target
from app.monitoring import bottlenecks, snapshots
from deploy.server.commands.doctor import servers


@pytest.mark.parametrize(
    ("target", "places", "advice"),
    [
        ("shell.run", {"commands": 20, "places": 5}, []),
        ("shell.run", {"commands": 5, "places": 20}, [bottlenecks.MEMORY]),
        ("threaded", {"commands": 5, "places": 20}, []),
        ("threaded", {"commands": 20, "places": 5}, [bottlenecks.PLACES]),
        ("debug.echo", {"commands": 20, "places": 20}, [bottlenecks.POOL]),
    ],
)
def test_the_forecast_knows_each_kind_of_places(client, register, target, places, advice):
    with db.transaction() as session:
        values = {"name": target, "is_supervised": target != "debug.echo"}
        session.execute(update(Target).where(Target.name == "debug.echo").values(values))
    bounds = {"most": bottlenecks.POOL, "commands": bottlenecks.MEMORY, "places": bottlenecks.PLACES}
    add_worker_for_a_day(2, bounds=bounds, **places)
    for _ in range(10):
        set_duration(register(target=target, kwargs={"argv": ["true"]}, schedule=NOON), 40.0, target=target)
    periods = get_forecast(client)["late_periods"]
    assert [(period["advice"], period["causes"][0]["tasks"]) for period in periods] == [(each, 10) for each in advice]


def test_an_incident_names_the_shortage_that_concerns_its_target(client, browser, create):
    add_worker_for_a_day(2, shortages={"most": bottlenecks.PROCESSORS, "places": bottlenecks.HOST})
    add_run(create(), 2 * MINUTE, LATE)
    with db.transaction() as session:
        session.execute(update(Run).values(fired_at=Run.scheduled_for, published_at=Run.scheduled_for))
    find_late_runs()
    [incident] = client.get("/api/v1/incidents").json["items"]
    assert (incident["cause"], incident["note"]) == ("Queue default is behind", bottlenecks.PROCESSORS)
    assert "give them more processors" in browser.get("/incidents").text


@pytest.mark.parametrize(("copies", "seconds", "is_named"), [(30, 0, True), (5, 0, False), (30, 3600, False)])
@pytest.mark.real_clock
def test_the_doctor_and_a_late_incident_name_an_old_snapshot_after_many_runs(
    client, create, database, monkeypatch, copies, seconds, is_named
):
    monkeypatch.setattr(snapshots, "MIN_RUNS", 20)
    monkeypatch.setattr(snapshots, "MIN_AGE", timedelta(seconds=seconds))
    url = make_url(database).set(drivername="postgresql").render_as_string(hide_password=False)
    with psycopg.connect(url, application_name="nightly dump") as dump:
        dump.isolation_level = psycopg.IsolationLevel.REPEATABLE_READ
        dump.execute("SELECT 1")
        add_run(create(), 2 * MINUTE, LATE)
        with db.transaction() as session:
            copy_runs(session, copies)
        find_late_runs()
        findings = [each for each in servers.database() if each.subject == "snapshot"]
        remedy = f"pg_terminate_backend({dump.info.backend_pid})"
    [incident] = client.get("/api/v1/incidents").json["items"]
    assert ("nightly dump) holds an old snapshot" in str(incident["note"])) is is_named
    assert [remedy in each.remedy for each in findings] == [True] * is_named


def test_a_key_imposes_its_limit_on_every_task_that_it_saves(client, make_caller):
    assert client.post("/api/v1/keys", json={"name": "a", "role": "editor", "limit": "tenant"}).status_code == 422
    for name in ("tenant", "other"):
        client.put(f"/api/v1/limits/{name}", json={"concurrency": 1})
    caller, body = make_caller("editor", limit="tenant"), {"target": "debug.echo", "schedule": NOON}
    address = "/api/v1/tasks/by-name/mine"
    assert [caller.call("PUT", address, json=body).json["version"] for _ in range(2)] == [1, 1]
    assert caller.post("/tasks/bulk", {"items": [body]}).status_code == 201
    assert caller.call("PATCH", address, json={"limit": None}).status_code == 200
    assert caller.call("PATCH", address, json={"limit": "other"}).status_code == 403
    assert caller.post("/tasks", body | {"limit": "other"}).status_code == 403
    assert [task["limit"] for task in caller.get("/tasks").json["items"]] == ["tenant"] * 2


def test_a_restricted_role_blames_the_open_transaction_and_no_statement_beside_it(create, database, monkeypatch):
    monkeypatch.setattr(snapshots, "MIN_RUNS", 1)
    monkeypatch.setattr(snapshots, "MIN_TRANSACTIONS", 1)
    url = make_url(database).set(drivername="postgresql").render_as_string(hide_password=False)
    with psycopg.connect(url) as one, psycopg.connect(url) as two:
        one.isolation_level = two.isolation_level = psycopg.IsolationLevel.REPEATABLE_READ
        for writer, reader in ((one, two), (two, one)):
            writer.execute("SELECT pg_current_xact_id()")
            add_run(create(), 2 * MINUTE, LATE)
            reader.execute("SELECT 1")
            with db.transaction() as session:
                session.execute(text("SET LOCAL ROLE pg_read_all_data"))
                assert f"({writer.info.backend_pid})" in snapshots.find_old(session).remedy
            writer.rollback()
            reader.rollback()

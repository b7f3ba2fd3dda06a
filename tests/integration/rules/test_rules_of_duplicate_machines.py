"""Two hosts under one name open an incident. `test_machines_guide.py` has a host that waits for the name."""

import pytest
from sqlalchemy import text
from support.system_problems import start_host

from app import db


@pytest.fixture
def first(system):
    with db.transaction() as session:
        session.execute(text("INSERT INTO machines (name) VALUES ('web2')"))
    worker = start_host(system, 1)
    system.run_for(6, step=3)
    return worker


def incidents(system, **filters):
    return [each for each in system.get("/incidents", **filters)["items"] if each["subject"] == "duplicate_machine"]


def test_two_working_hosts_are_named_until_one_stops(system, first):
    second = start_host(system, 2)
    [incident] = system.run_until(lambda: incidents(system), within=12, step=3)
    assert "2 hosts are connected as the machine web2: shop (10.0.0.1, working since" in incident["note"]
    assert " and shop (10.0.0.2, working since" in incident["note"]
    second.stop()
    system.run_until(lambda: not incidents(system, open=1), within=75, step=3)


@pytest.mark.thorough
@pytest.mark.parametrize("event", ["reload", "restart", "crash", "replacement"])
def test_one_host_after_another_opens_no_incident(system, first, event):
    if event == "crash":  # its row stays
        first.is_silent = True
        system.advance(1)
    elif event != "reload":
        first.stop()
    start_host(system, 2 if event == "replacement" else 1, start="1" if event == "reload" else "new")
    system.run_for(75, step=3)
    assert incidents(system) == []


@pytest.mark.slow
def test_a_restart_of_both_hosts_is_no_recovery(system, first):
    second = start_host(system, 2)
    system.run_for(75, step=3)
    first.stop()
    second.stop()
    for number in (1, 2):
        system.run_for(15, step=3)
        assert incidents(system, open=1)
        start_host(system, number, start=f"new {number}")
    system.run_for(9, step=3)
    assert [(each["closed_at"], each["reopened"]) for each in incidents(system)] == [(None, 0)]


@pytest.mark.slow
def test_the_incident_closes_if_both_hosts_stay_off(system, first):
    second = start_host(system, 2)
    system.run_until(lambda: incidents(system), within=12, step=3)
    first.stop()
    second.stop()
    system.run_until(lambda: not incidents(system, open=1), within=90, step=3)

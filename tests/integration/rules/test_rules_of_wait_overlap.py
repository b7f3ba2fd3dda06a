"""A wait for a failed period delays the following periods, but loses none."""

import pytest
from support import obstacles
from support.chains import after
from support.system.waiting_worker import WaitingWorker

from app.broker.celery_app import celery_app
from workers.targets import upstream

WAIT = "upstream.wait"


@pytest.fixture(autouse=True)
def _waiting_worker(system):
    upstream.register()
    system.worker.stop()
    system.add_worker(WaitingWorker)
    obstacles.deploy(system, celery_app.tasks[WAIT])
    yield
    celery_app.tasks.pop(WAIT)


def every_period(system, second):
    return {"type": "interval", "every": 10, "anchor": system.clock.at(second)}


def test_the_periods_behind_a_failed_one_are_checked_after_its_timeout(system):
    rates = system.create(name="rates", target="debug.fail", schedule=every_period(system, 1))
    system.create(name="orders", schedule=every_period(system, 2))
    wait = system.create(target=WAIT, kwargs={"tasks": ["orders", "rates"]}, timeout=33, schedule=after("orders"))
    system.run_for(6)
    system.patch(f"/tasks/{rates['id']}", target="debug.echo")
    system.run_for(35)
    assert [run["state"] for run in system.runs(wait)] == ["failed", "succeeded", "succeeded", "succeeded"]


@pytest.mark.thorough
def test_one_run_of_a_manual_input_ends_only_one_of_the_waiting_periods(system):
    approval = system.create(name="approval", schedule={"type": "manual"})
    system.create(name="orders", schedule=every_period(system, 2))
    wait = system.create(target=WAIT, kwargs={"tasks": ["orders", "approval"]}, timeout=7200, schedule=after("orders"))
    system.run_for(25)
    system.post(f"/tasks/{approval['id']}/run")
    system.advance(1)  # otherwise the first wait would end at the instant of that run
    system.run_for(15)
    assert [run["state"] for run in system.runs(wait)].count("succeeded") == 1

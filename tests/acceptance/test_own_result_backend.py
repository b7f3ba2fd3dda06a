"""Ordinary Celery calls in a project that has its own result backend."""

import os

import pytest
from celery import Celery
from support.stores import ON_ONE_BROKER, poll

from drill import tcp_proxy

pytestmark = ON_ONE_BROKER

MODULE = """
import os
from celery import current_app, shared_task

current_app.conf.result_backend = os.environ["RESULTS_URL"]

@shared_task(name="remind")
def remind():
    pass
"""


@pytest.fixture
def link(stack, tmp_path):
    """The link between a worker and the result backend."""
    (tmp_path / "reminders.py").write_text(MODULE)
    path = os.pathsep.join([str(tmp_path), stack.env.get("PYTHONPATH", "")])
    link, url = tcp_proxy.server(stack.env["REDIS_URL"])
    stack.start_worker(PUNCTUAL_TASK_MODULES="reminders", PYTHONPATH=path, RESULTS_URL=url)
    yield link
    stack.stop("worker")
    link.close()


def send_for_later(stack):
    call = stack.app.send_task("remind", queue="punctual", countdown=3600)
    poll(lambda: call.id in str(stack.control("scheduled")), within=30, every=0.5)
    return call


@pytest.mark.usefixtures("link")
def test_a_call_that_waits_for_its_countdown_is_revoked_at_once(stack):
    call = send_for_later(stack)

    stack.app.control.revoke(call.id)

    with Celery(backend=stack.env["REDIS_URL"], set_as_current=False) as app:
        poll(lambda: app.backend.get_state(call.id) == "REVOKED", within=20)


def test_runs_continue_while_a_revocation_waits_for_a_silent_backend(stack, link):
    call = send_for_later(stack)
    with link.silent():
        stack.app.control.revoke(call.id)
        task = stack.create(target="debug.echo", schedule={"type": "once", "in": 2})

        assert [run["state"] for run in stack.ended(task, within=15)] == ["succeeded"]

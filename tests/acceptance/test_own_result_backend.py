"""Ordinary Celery calls in a project that has its own result backend."""

import os

from celery import Celery
from support.stores import ON_ONE_BROKER, poll

pytestmark = ON_ONE_BROKER

MODULE = """
import os
from celery import current_app, shared_task

current_app.conf.result_backend = os.environ["REDIS_URL"]

@shared_task(name="remind")
def remind():
    pass
"""


def test_a_call_that_waits_for_its_countdown_is_revoked_at_once(stack, tmp_path):
    (tmp_path / "reminders.py").write_text(MODULE)
    path = os.pathsep.join([str(tmp_path), stack.env.get("PYTHONPATH", "")])
    stack.start_worker(PUNCTUAL_TASK_MODULES="reminders", PYTHONPATH=path)
    call = stack.app.send_task("remind", queue="punctual", countdown=3600)
    poll(lambda: stack.control("scheduled"), within=30, every=0.5)

    stack.app.control.revoke(call.id)

    with Celery(backend=stack.env["REDIS_URL"], set_as_current=False) as app:
        poll(lambda: app.backend.get_state(call.id) == "REVOKED", within=20)

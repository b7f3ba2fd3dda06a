"""An import keeps what a Celery app adds to the calls of its beat, or names the difference."""

import os
import subprocess
import sys

import pytest
from support.stores import ROOT

from app import db
from app.models import Target

APP = """
import celery, punctual.celery
from celery import signals

app = celery.Celery("shop", broker="redis://")
app.conf.beat_schedule = {"sync": {"task": "shop.sync", "schedule": 60, "args": [(1, 2)]}}

class Base(celery.Task): ...

@app.task(name="shop.sync", base=Base)
def sync(pair): ...
"""
CONNECT = "punctual.celery.connect(app)"
OVERRIDE = "Base.apply_async = lambda *args, **options: None"
SENTRY = """
def crons_task_success(**_): ...
crons_task_success.__module__ = "sentry_sdk.integrations.celery.beat"
signals.task_success.connect(crons_task_success)
"""


@pytest.fixture
def import_app(url, configure, client, tmp_path):
    """Return a function that imports the app with more code, in its own process. It returns messages and tasks."""
    env = {"PUNCTUAL_URL": url, "PUNCTUAL_KEY": os.environ["PUNCTUAL_ADMIN_KEY"], "PYTHONPATH": str(ROOT)}

    def call(*lines, options=(), code=0, targets="shop.*@celery"):
        configure(PUNCTUAL_EXTERNAL_TARGETS=targets)
        (tmp_path / "shop.py").write_text("\n".join([APP, *lines]))
        argv = [sys.executable, "-B", "-m", "punctual.cli", "import", "shop", "--from", "celery", *options]
        result = subprocess.run(argv, cwd=tmp_path, env=os.environ | env, capture_output=True, text=True, check=False)
        assert result.returncode == code, result.stderr
        return result.stderr, {task["name"]: task for task in client.get("/api/v1/tasks").json["items"]}

    return call


def test_a_plain_task_keeps_its_own_options_and_is_sent_by_punctual(import_app):
    messages, tasks = import_app(CONNECT, "sync.expires = 30", 'app.conf.task_routes = {"shop.*": {"priority": 9}}')
    fields = [tasks["sync"][name] for name in ("sent_by", "expires", "message_priority", "priority")]
    assert (list(tasks), fields) == (["sync"], ["punctual", 30, 9, 0])
    assert "note:" not in messages


def test_a_connected_app_sends_the_calls_that_pass_through_its_code(import_app):
    receiver = "@signals.before_task_publish.connect\ndef record(**_): ..."
    lists = 'sync.priority = 5; app.conf.broker_transport_options = {"sep": ":"}'
    messages, tasks = import_app(CONNECT, OVERRIDE, receiver, SENTRY, 'sync.serializer = "pickle"', lists)
    assert tasks["sync"]["sent_by"] == "app"
    for reason in ("Base.apply_async", "shop.record", "Sentry's monitors", "pickle", "or sep", "tuples become lists"):
        assert reason in messages


def test_an_app_that_cannot_send_is_imported_only_on_request(import_app):
    messages, tasks = import_app(OVERRIDE, code=1)
    assert ("its calls would skip Base.apply_async" in messages, tasks) == (True, {})
    assert "--sent-by punctual" in messages
    messages, tasks = import_app(OVERRIDE, options=["--sent-by", "punctual"])
    assert ("its calls skip Base.apply_async" in messages, tasks["sync"]["sent_by"]) == (True, "punctual")


def test_the_implicit_cleanup_is_left_out_although_another_target_has_a_similar_name(import_app):
    with db.transaction() as session:
        details = {"queue": "default", "signature": "()", "documentation": "", "last_seen_at": db.now(session)}
        session.add_all(Target(name=name, **details) for name in ("shop.sync", "jobs.backend_cleanup"))
    queue = 'app.conf.task_default_queue = "jobs"'
    messages, tasks = import_app('app.conf.result_backend = "file:///nowhere"', queue, targets="")
    assert ("it deletes old results and is left out" in messages, list(tasks)) == (True, ["sync"])


def test_the_implicit_cleanup_of_results_is_imported_if_its_queue_is_known(import_app):
    backend = 'app.conf.result_backend = "file:///nowhere"'
    messages, tasks = import_app(backend, targets="shop.*@shop")
    assert ("it deletes old results and is left out" in messages, list(tasks)) == (True, ["sync"])
    _, tasks = import_app(backend, targets="shop.*@shop,*@celery")
    cleanup = tasks["celery.backend_cleanup"]
    assert (cleanup["queue"], cleanup["schedule"]["expression"], cleanup["expires"]) == ("celery", "0 4 * * *", 43200)

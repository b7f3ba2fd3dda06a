"""A Django project whose queue is called `default` follows docs/guides/celery.md, on each broker."""

import json
import re
import subprocess
import sys
from collections import Counter

import pytest
from celery import Celery
from kombu import Connection
from support import jobs
from support.nodes import Worker, WorkerContainer
from support.stack import KEY
from support.stores import GIVEN, ROOT, need, poll

from app.messages import EXTERNAL_GRACE

PROJECT = ROOT / "tests/strangers/django_site"
GUIDE = (ROOT / "docs/guides/celery.md").read_text().partition("\n## Try the example app\n")[0]  # see test_shop.py
QUEUES = ("default", "mail", "unlisted", "punctual.q.default", "punctual.q.default.async", "punctual.deferred")
IMPORTS = """
import datetime, decimal, json, time, uuid
from django.db import transaction
from orders.tasks import *
"""


def block(name):
    return re.search(rf"<!-- {name} -->\n```\w+\n(.*?)```", GUIDE, re.DOTALL)[1]


class Site:
    """The project beside a stack. Both have the project's variables, as in one shell."""

    def __init__(self, stack, notes):
        self.stack, self.notes = stack, notes
        self.broker = stack.env.pop("BROKER_URL")
        stack.env |= {"CELERY_BROKER_URL": self.broker, "CELERY_RESULT_BACKEND": GIVEN["REDIS_URL"]}
        self.env = stack.env | {"NOTES": str(notes), "PYTHONPATH": str(ROOT)}
        self.env |= {"PUNCTUAL_URL": f"http://127.0.0.1:{stack.port}", "PUNCTUAL_KEY": KEY}
        exported = self.run("bash", "-c", block("settings") + "env")
        stack.env |= dict(re.findall(r"^(BROKER_URL|PUNCTUAL_(?:QUEUE|EXTERNAL)\w+)=(.*)", exported, re.MULTILINE))
        stack.env["CELERY_BEAT_SCHEDULER"] = "django_celery_beat.schedulers:DatabaseScheduler"
        notes.touch()
        self.delete_queues()

    def run(self, *argv):
        result = subprocess.run(argv, cwd=PROJECT, env=self.env, capture_output=True, text=True, check=False)
        assert result.returncode == 0, result.stderr
        return result.stdout.strip()

    def shell(self, code):
        return self.run(sys.executable, "manage.py", "shell", "--no-imports", "-c", IMPORTS + code)

    def start(self):
        command = [
            "celery",
            "-A",
            "billing",
            "worker",
            "--loglevel=INFO",
            "--concurrency=2",
            "-Q",
            "default,mail,unlisted",
        ]
        node = Worker(WorkerContainer(self.stack.engine.python("site", command, self.env, PROJECT)), self.stack.app)
        self.stack.nodes["site", 1] = node
        self.stack.start_all(beats=1)
        poll(lambda: "orders.tasks.note" in self.stack.api.get("/targets").text, within=60, every=0.2)

    def delete_queues(self):
        with Connection(self.broker) as connection:
            for name in QUEUES:
                connection.default_channel.queue_delete(name)

    def create(self, name, *args):
        return self.stack.create(target=f"orders.tasks.{name}", args=list(args), schedule={"type": "now"})

    def noted(self, start):
        return Counter(line for line in self.notes.read_text().splitlines() if line.startswith(start))

    def tasks(self, call_id):
        return self.stack.api.get("/tasks", params={"q": call_id}).json()["items"]

    def age_queued_runs(self):
        """Skip the time after which Punctual suspects that the message of a run is lost."""
        with jobs.connect(self.stack) as connection:
            statement = "UPDATE runs SET published_at = published_at - %s WHERE state = 'queued' AND target = %s"
            connection.execute(statement, [EXTERNAL_GRACE, "orders.tasks.note"])

    def move_to_now(self, call_id):
        [task] = poll(lambda: self.tasks(call_id), within=30, every=0.1)
        self.stack.api.patch(f"/tasks/{task['id']}", json={"schedule": {"type": "once", "in": 0}}).raise_for_status()
        return task


@pytest.fixture(scope="module", params=["redis", "rabbitmq"])
def site(request, make_stack, tmp_path_factory):
    if request.param == "rabbitmq":
        need("RabbitMQ in TEST_BROKERS", there=GIVEN["BROKER_URL"].startswith("amqp"))
    site = Site(make_stack(request.param), tmp_path_factory.mktemp("site") / "notes")
    # before Punctual has ever run
    site.revoked, site.early = site.shell(
        block("deferred") + "print(result.id, note.apply_async(['early'], countdown=3600).id)"
    ).split()
    try:
        site.start()
        yield site
    finally:
        site.stack.stop_all()
        site.delete_queues()


def test_calls_and_revocations_wait_for_punctual(site):
    [run] = site.stack.ended(site.move_to_now(site.early))
    assert (run["state"], run["task_id"], site.noted("early")) == ("succeeded", site.early, {"early": 1})
    entries = site.stack.api.get("/audit").json()["items"]
    assert [entry["action"] for entry in entries if entry["subject_id"] == site.revoked] == ["delete", "create"]


def test_the_commands_of_the_guide_create_tasks_on_the_apps_queues(site):
    for line in ("import billing.celery --from celery", *re.findall(r"^punctual (.*)", GUIDE, re.MULTILINE)):
        site.run(sys.executable, "-m", "punctual.cli", *line.split())
    for name, queue in (("new year", "mail"), ("orders.tasks.invoices", "app:default")):
        [task] = site.tasks(name)
        site.stack.api.post(f"/tasks/{task['id']}/run")
        [run] = site.stack.ended(task)
        assert (run["state"], run["queue"]) == ("succeeded", queue)
    [worker] = site.stack.api.get("/cluster").json()["app_workers"]
    with site.stack.browser() as browser:
        assert worker["name"] == site.stack.nodes["site", 1].hostname()
        assert worker["name"] in browser.get("/cluster").text


def test_a_deferred_call_arrives_as_an_immediate_one_does(site):
    immediate = site.shell("""
args = [datetime.datetime.now(datetime.UTC), decimal.Decimal('1.10'), uuid.uuid4(), b'\\xff', {'zz': 1e23, 'a': 1.0}]
options = dict(headers={'tenant': 'é'}, soft_time_limit=50, time_limit=60, expires=7200)
with transaction.atomic():
    remind.apply_async_on_commit(args, task_id='undone', countdown=3600)
    transaction.set_rollback(True)
with transaction.atomic():
    remind.apply_async_on_commit(args, {'zz': 1, 'a': 2}, 'own-id', countdown=3600, link=note.si('link'), **options)
print(json.dumps(remind.apply_async(args, {'zz': 1, 'a': 2}, **options).get(timeout=30)))
""")
    [run] = site.stack.ended(site.move_to_now("own-id"))
    deferred = site.shell("print(json.dumps(remind.AsyncResult('own-id').get(timeout=30)))")
    assert json.loads(deferred) == run["result"] == json.loads(immediate) | {"id": "own-id"}
    assert poll(lambda: site.noted("link")) == {"link": 1}
    assert site.tasks("undone") == []


def test_a_deferred_call_that_has_expired_is_skipped_without_a_start(site):
    call_id = site.shell("print(note.apply_async(['expired'], countdown=3600, expires=0.001).id)")
    [run] = site.stack.ended(site.move_to_now(call_id))
    assert (run["state"], run["reason"], site.noted("expired")) == ("skipped", "expired", {})


def test_refused_calls_and_retries_inside_a_scheduled_run_wait_in_the_apps_worker(site):
    task = site.create("retry_later")
    [retried] = poll(lambda: [run["id"] for run in site.stack.runs(task)])
    refused = site.shell("""
print(note.apply_async(['x'], countdown=3600, queue='unlisted').id, note.apply_async(['\\0'], countdown=3600).id)
""").split()
    with Celery(broker=site.broker, set_as_current=False) as app:
        inspect = app.control.inspect(limit=1, timeout=10)
        poll(lambda: all(call_id in str(inspect.scheduled()) for call_id in (retried, *refused)), within=30, every=0.2)
    assert site.tasks(retried) == []
    assert "orders.tasks.note@unlisted" in site.stack.tail("worker", lines=1000)


@pytest.mark.parametrize(("kind", "result"), [("chain", 3), ("group", [12, 6]), ("chord", 3), ("nested", 3)])
def test_a_run_that_replaces_itself_ends_or_fails_with_its_replacement(site, kind, result):
    good, bad = (site.create("replace", kind, number) for number in (2, 0))
    assert [run["result"] for run in site.stack.ended(good, within=30)] == [result]
    assert [run["error"]["type"] for run in site.stack.ended(bad, within=30)] == ["ZeroDivisionError"]


def test_a_coroutine_is_awaited_or_its_run_fails(site):
    [awaited], [forgotten] = map(site.stack.ended, [site.create("fetch"), site.create("forget_to_await")])
    assert awaited["result"] == awaited["id"]
    assert "has not run" in forgotten["error"]["message"]


def test_each_of_the_apps_own_calls_runs_once_beside_runs(site):
    every_second = {"type": "interval", "every": 1}
    tasks = [
        site.stack.create(target=name, schedule=every_second, max_runs=2, overlap="allow")
        for name in ("debug.echo", "orders.tasks.invoices")
    ]
    site.shell("for number in range(2000): note.delay(f'own {number}', 0.002)")
    poll(lambda: len(site.noted("own")) == 2000, within=120, every=0.2)
    assert {run["state"] for task in tasks for run in site.stack.ended(task, 2)} == {"succeeded"}
    assert site.noted("own").total() == 2000


def test_runs_keep_their_place_in_a_backlog_unless_they_are_cancelled(site):
    earlier = site.shell("print([note.delay('place before', 1) for _ in range(50)][-1].id)")
    kept, deleted = (site.create("note", f"place {name}") for name in ("kept", "deleted"))
    poll(lambda: site.stack.runs(kept, state="queued") and site.stack.runs(deleted, state="queued"))
    site.stack.api.delete(f"/tasks/{deleted['id']}")
    later = site.shell("print([note.delay('place after', 1) for _ in range(6)][0].id)")
    site.age_queued_runs()
    poll(lambda: site.noted("place")["place after"] == 6, within=150, every=1)
    assert site.noted("place") == {"place before": 50, "place kept": 1, "place after": 6}
    # the other process executes later calls during a slow claim, so only the order of receiving is certain
    [run] = site.stack.runs(kept)
    received = re.findall(r"Task orders\.tasks\.note\[(.+?)\] received", site.stack.nodes["site", 1].logs())
    assert received.index(earlier) < received.index(run["id"]) < received.index(later)


def test_a_purged_run_is_sent_again_although_its_queue_never_empties(site):
    site.shell("for _ in range(200): note.delay('filler', 1)")  # the run must not start before the purge
    task = site.create("note", "purged")
    poll(lambda: site.stack.runs(task, state="queued"))
    with Celery(broker=site.broker, set_as_current=False) as app, app.connection() as connection:
        connection.default_channel.queue_purge("default")
        site.age_queued_runs()

        def refill():
            for _ in range(10 - (site.stack.depth() or 0)):
                app.send_task("orders.tasks.note", ["filler", 1], queue="default")
            return site.noted("purged")

        assert poll(refill, within=150, every=0.5) == {"purged": 1}

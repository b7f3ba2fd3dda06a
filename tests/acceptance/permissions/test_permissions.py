"""A complete system in which each process has its own users: everything works, and RabbitMQ rejects everything else."""

import signal
import subprocess
import sys
from urllib.parse import urlsplit

import httpx
import pytest
from amqp.exceptions import AccessRefused, NotAllowed
from celery import Celery
from kombu import Connection
from support import composition, receivers
from support.ports import free_port
from support.shop import serving
from support.stack import at
from support.store_users import NEXT_MONTH, PREFIX, connect, find_refusals, run
from support.stores import poll

from app.tasks.history import versions
from beat import pacing

pytestmark = pytest.mark.timeout(900)  # the first test includes the creation of all users


def test_tasks_of_every_kind_run_without_any_refused_access(stack, stores):
    now = stack.create(schedule={"type": "now"}, kwargs={"n": 1})
    often = stack.create(schedule={"type": "interval", "every": 1}, overlap="queue")
    failing = stack.create(
        target="debug.fail", schedule={"type": "now"}, retry={"max_attempts": 2, "backoff": 0.1}, pause_after_failures=1
    )
    sleeping = stack.create(target="debug.sleep", kwargs={"seconds": 250}, schedule={"type": "now"}, overlap="cancel")
    many = stack.api.post(
        "/tasks/bulk", json={"items": [{"target": "debug.echo", "schedule": {"type": "once", "at": at(2)}}] * 60}
    )
    assert many.status_code == httpx.codes.CREATED, many.text
    hourly = stack.create(schedule={"type": "interval", "every": 3600, "anchor": at(-60)})
    past = {"since": at(-120), "until": at(0)}
    assert stack.api.post(f"/tasks/{hourly['id']}/backfill", json=past).json() == {"runs": 1}
    assert stack.ended(hourly)[0]["state"] == "succeeded"
    [run] = stack.ended(now)
    assert (run["state"], run["result"]) == ("succeeded", {"args": [], "kwargs": {"n": 1}})
    [run] = stack.ended(failing)
    assert (run["state"], run["attempt"]) == ("failed", 2)
    assert stack.api.patch(f"/tasks/{failing['id']}", json={"target": "debug.echo"}).is_success
    assert stack.api.post(f"/runs/{run['id']}/retry").is_success
    poll(lambda: stack.runs(failing)[0]["attempt"] == 3 and stack.runs(failing)[0]["state"] == "succeeded")
    [run] = poll(lambda: [run for run in stack.runs(sleeping) if run["state"] == "running"])
    assert stack.api.post(f"/runs/{run['id']}/cancel").is_success
    assert stack.ended(sleeping)[0]["state"] == "cancelled"
    for bulk in many.json()["items"]:
        assert stack.ended(bulk)[0]["state"] == "succeeded"
    poll(lambda: len(stack.runs(often, state="succeeded")) >= 2, within=20)
    assert stack.api.patch(f"/tasks/{often['id']}", json={"schedule": {"type": "interval", "every": 2}}).is_success
    assert stack.api.delete(f"/tasks/{often['id']}").status_code == httpx.codes.NO_CONTENT
    poll(lambda: stack.api.get("/cluster").json()["queues"][0]["depth"] == 0, every=0.2)
    assert find_refusals(stack, stores) == []


def test_versions_and_restoring_work_without_any_refused_access(stack, stores):
    path = f"/tasks/{stack.create(schedule={'type': 'once', 'at': at(3600)})['id']}"
    for number in range(versions.MAX_VERSIONS + 1):  # the last change deletes the oldest version
        assert stack.api.patch(path, json={"description": str(number)}).is_success
    oldest = stack.api.get(f"{path}/versions").json()["items"][-1]
    assert stack.api.delete(path).is_success
    assert stack.api.post(f"{path}/restore", json={"version": oldest["version"]}).json()["description"] == "0"
    assert stack.api.delete(path).is_success
    assert find_refusals(stack, stores) == []


def test_followers_skips_and_timed_pauses_work_without_any_refused_access(stack, stores):
    soon = {"type": "interval", "every": 1, "anchor": at(3600)}
    first = stack.create(target="debug.fail", schedule=soon, notify={"after_failures": 2}, max_runs=1)
    second = stack.create(schedule={"type": "after", "task": first["id"], "on": "failed"}, expires=600, max_runs=1)
    assert stack.api.post(f"/tasks/{first['id']}/run").is_success
    [cause], [run] = stack.ended(first, within=60), stack.ended(second, within=60)
    assert (run["state"], run["caused_by"], run["scheduled_for"]) == ("succeeded", cause["id"], cause["scheduled_for"])
    often = stack.create(schedule={"type": "interval", "every": 1}, catchup={"policy": "all"})
    assert stack.api.post(f"/tasks/{often['id']}/pause", json={"until": at(3600)}).is_success
    slot = stack.api.post(f"/tasks/{often['id']}/skip").json()["skips"][0]["slot"]
    assert stack.api.post(f"/tasks/{often['id']}/unskip", json={"slot": slot}).is_success
    with connect(stores["admin"]["DATABASE_URL"]) as server:
        server.execute("UPDATE tasks SET resumes_at = now() WHERE id = %s", [often["id"]])
    poll(lambda: stack.api.get(f"/tasks/{often['id']}").json()["state"] == "active", within=60, every=0.1)
    assert stack.api.post(f"/tasks/{often['id']}/skip").is_success
    poll(lambda: any(run["skipped_by"] for run in stack.runs(often)), within=60)
    assert stack.api.delete(f"/tasks/{often['id']}").is_success
    assert find_refusals(stack, stores) == []


def test_a_wait_for_a_chain_succeeds_without_any_refused_access(stack, stores):
    first = stack.create(schedule={"type": "interval", "every": 3600})
    second = stack.create(schedule={"type": "after", "task": first["id"]})
    wait = stack.create(target="upstream.wait", kwargs={"tasks": [second["name"]]}, schedule={"type": "now"})
    assert stack.api.post(f"/tasks/{first['id']}/run").is_success
    assert stack.ended(wait, within=60)[0]["state"] == "succeeded"
    assert find_refusals(stack, stores) == []


def test_a_follower_catches_up_after_a_maintenance_without_any_refused_access(stack, stores):
    first = stack.create(schedule={"type": "manual"})
    second = stack.create(schedule={"type": "after", "task": first["id"]}, expires=600)
    assert stack.api.post(f"/tasks/{second['id']}/pause").is_success
    assert stack.api.post(f"/tasks/{first['id']}/run").is_success
    assert [run["reason"] for run in stack.ended(second, within=60)] == ["paused"]
    with connect(stores["admin"]["DATABASE_URL"]) as server:
        server.execute("UPDATE tasks SET resumes_at = now(), maintenance = 'last' WHERE id = %s", [second["id"]])
    poll(lambda: [run["state"] for run in stack.runs(second)] == ["succeeded"], within=60)
    assert find_refusals(stack, stores) == []


def test_a_held_run_expires_without_any_refused_access(stack, stores):
    policies = {"overlap": "queue", "catchup": {"policy": "all"}, "max_runs": 2}
    task = stack.create(
        target="debug.sleep", kwargs={"seconds": 200}, schedule={"type": "interval", "every": 1}, **policies
    )
    poll(lambda: [run["state"] for run in stack.runs(task)] == ["running", "pending"], within=60)
    assert stack.api.patch(f"/tasks/{task['id']}", json={"expires": 1}).is_success
    poll(lambda: stack.runs(task)[1]["reason"] == "expired", within=60)
    assert stack.api.post(f"/runs/{stack.runs(task)[0]['id']}/cancel").is_success
    assert [run["state"] for run in stack.ended(task, within=60)] == ["cancelled", "skipped"]
    assert find_refusals(stack, stores) == []


def test_a_run_of_a_killed_worker_is_retried(stack, stores):
    with receivers.slow() as receiver:
        call = {"target": "http.request", "kwargs": {"url": receiver.url, "timeout": 200}}
        task = stack.create(**call, schedule={"type": "now"}, retry={"max_attempts": 2, "backoff": 0})
        [killed] = poll(lambda: stack.runs(task, state="running"))
        stack.stop("worker", sig=signal.SIGKILL)
        poll(stack.start("worker", **stores["worker"]).ready, within=60, every=0.1)
        poll(lambda: stack.runs(task)[0]["attempt"] > killed["attempt"], within=60, every=0.1)
        receiver.may_answer.set()
        [run] = stack.ended(task, within=60)
    assert run["state"] == "succeeded"
    assert stack.api.get(f"/runs/{run['id']}").json()["attempts"][0]["outcome"] == "lost"
    assert find_refusals(stack, stores) == []


def test_a_beat_creates_missing_partitions(stack, databases):
    with connect(databases["admin"]) as server:
        names = [f"{table}_{NEXT_MONTH:%Y_%m}" for table in ("attempts", "runs")]
        owners = "SELECT relowner::regrole::text FROM pg_class WHERE relname = ANY (%s)"
        rows = poll(lambda: len(seen := server.execute(owners, [names]).fetchall()) == len(names) and seen)
    assert set(rows) == {(f"{PREFIX}owner",)}


def test_a_beat_reports_a_failure_and_a_worker_sends_the_notification(stack, stores):
    def told():
        tasks = stack.api.get("/tasks", params={"target": "punctual.webhook"}).json()["items"]
        return tasks and [run for run in stack.runs(tasks[0]) if run["state"] == "retrying"]

    [run, *_] = poll(told, within=20)
    assert stack.api.get(f"/runs/{run['id']}").json()["attempts"][0]["error"]["type"] == "DeliveryFailed"
    assert find_refusals(stack, stores) == []


def create_many(stack, count, **fields):
    response = stack.api.post("/tasks/bulk", json={"items": [{"target": "debug.echo"} | fields] * count})
    return [task["id"] for task in response.raise_for_status().json()["items"]]


def wait_for_runs(databases, tasks, state):
    query = "SELECT count(*) FROM runs WHERE task_id = ANY (%s::uuid[]) AND state = %s"
    with connect(databases["admin"]) as server:
        poll(lambda: server.execute(query, [tasks, state]).fetchone() == (len(tasks),), within=120, every=0.2)


def test_a_burst_that_fills_a_batch_runs_without_any_refused_access(stack, stores, databases):
    stack.stop("beat", 2)  # two beats would need twice the tasks
    tasks = create_many(stack, pacing.INITIAL_SIZE, schedule={"type": "once", "in": 4})
    wait_for_runs(databases, tasks, "succeeded")
    poll(stack.start("beat", 2, **stores["beat"]).ready, within=60, every=0.1)
    assert find_refusals(stack, stores) == []


def test_a_backlog_is_pulled_without_any_refused_access(stack, stores, databases, brokers):
    stack.api.put("/limits/backlog", json={"per_second": 20}).raise_for_status()
    stack.stop("worker")
    limited = create_many(stack, 25, schedule={"type": "now"}, limit="backlog")
    with receivers.sink() as receiver:
        call = {"target": "http.request", "kwargs": {"method": "POST", "url": receiver.url}}
        tasks = create_many(stack, 50, schedule={"type": "now"}) + create_many(
            stack, 5, schedule={"type": "now"}, **call
        )
        wait_for_runs(databases, tasks, "queued")
        with Connection(brokers["admin"]) as connection:  # without messages, even a quick worker must pull the runs
            for queue in ("default", "default.async"):
                connection.default_channel.queue_purge(queue)
        stack.start_worker(**stores["worker"])
        wait_for_runs(databases, tasks + limited, "succeeded")
    assert find_refusals(stack, stores) == []


def test_a_worker_cancels_a_revoked_run_without_any_refused_access(stack, stores, brokers):
    retry = {"max_attempts": 2, "backoff": 300, "jitter": False}
    task = stack.create(target="debug.fail", schedule={"type": "now"}, retry=retry)
    [run] = poll(lambda: stack.runs(task, state="retrying"), within=60)
    with Celery(broker=brokers["admin"], set_as_current=False) as app:
        app.conf.control_exchange = "punctual"
        app.control.revoke(run["id"])
    assert stack.ended(task, within=60)[0]["state"] == "cancelled"
    assert find_refusals(stack, stores) == []


def test_the_entries_of_a_source_run_without_any_refused_access(stack, stores):
    def post(action, **fields):
        return stack.api.post(f"/sources/shop-beat/{action}", json=fields).raise_for_status().json()

    def entry(name, every):
        task = {"schedule": {"type": "interval", "every": every}}
        return {"key": name, "name": name, "target": "debug.echo", "task": task, "digest": str(every)}

    post("lease", process="beat")
    first = post("sync", process="beat", version=None, entries=[entry("edited", 3600), entry("removed", 3600)])
    post("lease", process="beat")
    post("sync", process="beat", version=first["version"], entries=[entry("edited", 1)], removed=["removed"])
    [task] = stack.api.get("/tasks", params={"label": "owner:shop-beat", "state": "active"}).json()["items"]
    poll(lambda: stack.runs(task, state="succeeded"), within=60)
    sent = {"edited": {"last_run_at": task["created_at"], "total_run_count": 1}}
    assert post("report", process="beat", has_fallback=True, sent=sent)["role"] == "holder"
    post("lease", process="beat", is_leaving=True)
    post("release", with_entries=True)
    assert stack.api.get(f"/tasks/{task['id']}").json()["state"] == "paused"
    assert find_refusals(stack, stores) == []


def test_another_app_can_call_punctual(stack, stores, brokers):
    with Celery("anybody", broker=brokers["admin"], backend="rpc://", set_as_current=False) as app:

        def ask(name, **fields):
            return app.send_task(f"punctual.{name}", kwargs=fields, queue="punctual").get(timeout=60)

        task = ask("create_task", target="debug.echo", schedule={"type": "interval", "every": 3600})
        run = ask("run_task", task=task["id"])
        [ended] = stack.ended(task)
        assert (ended["id"], ended["state"]) == (run["id"], "succeeded")
        assert ask("change_task", task=task["id"], priority=9)["priority"] == 9
        assert ask("delete_task", task=task["id"])["state"] == "deleted"
        app.backend.result_consumer.stop()
    assert find_refusals(stack, stores) == []


def test_a_connected_app_gets_its_claim_and_a_run_that_its_queue_has_lost(stack, stores, brokers):
    with Connection(brokers["admin"]) as connection:
        connection.default_channel.queue_declare("shop", durable=True, auto_delete=False)
        task = stack.create(target="shop.retry", schedule={"type": "now"})
        poll(lambda: connection.default_channel.queue_purge("shop"), within=30)
    with serving(stack):  # the copy executes only with a claim
        assert [run["state"] for run in stack.ended(task, within=60)] == ["succeeded"]
    assert find_refusals(stack, stores) == []


def test_a_key_can_create_a_task_and_an_app_can_delete_it(stack, stores, brokers, databases):
    key = stack.api.post("/keys", json={"name": "k", "role": "editor", "max_tasks": 3})
    assert key.is_success, key.text
    headers = {"Authorization": f"Bearer {key.json()['key']}"}
    fields = {"target": "debug.echo", "schedule": {"type": "interval", "every": 3600}}
    task = httpx.post(f"{stack.api.base_url}tasks", json=fields, headers=headers, timeout=60)
    assert task.status_code == httpx.codes.CREATED, task.text
    with Celery("anybody", broker=brokers["admin"], backend="rpc://", set_as_current=False) as app:
        sent = app.send_task("punctual.delete_task", kwargs={"task": task.json()["id"]}, queue="punctual")
        assert sent.get(timeout=60)["state"] == "deleted"
        app.backend.result_consumer.stop()
    with connect(databases["admin"]) as server:
        assert server.execute("SELECT tasks FROM keys").fetchall() == [(0,)]
        poll(lambda: server.execute("SELECT count(*) FROM audit WHERE position IS NULL").fetchone() == (0,))
    assert stack.api.delete(f"/keys/{key.json()['id']}").is_success
    assert find_refusals(stack, stores) == []


def test_the_health_check_of_compose_passes_for_beats_and_workers_with_their_own_users(stack):
    _, line = composition.PRODUCTION["services"]["worker"]["healthcheck"]["test"]
    argv = ["sh", "-c", line.replace("$$", "$")]
    for port in range(stack.metrics_port, stack.metrics_port + 3):
        env = stack.env | {"PUNCTUAL_METRICS_PORT": str(port), "http_proxy": "http://127.0.0.1:1"}
        poll(lambda env=env: subprocess.call(argv, env=env) == 0, within=30, every=0.5)
    assert subprocess.call(argv, env=stack.env | {"PUNCTUAL_METRICS_PORT": str(free_port())}) == 1


def test_a_worker_answers_a_ping_with_its_own_user(stack, stores):
    ping = "inspect(timeout=60, limit=1, pattern='celery-*', matcher='glob').ping()"
    code = f"from app.broker.celery_app import celery_app; print(celery_app.control.{ping})"
    assert "pong" in run(sys.executable, "-c", code, **stores["worker"])


def test_flower_works_with_its_own_user_and_needs_no_database(stack, stores, brokers):
    port = free_port()
    env = {
        name: composition.PRODUCTION["services"]["flower"]["environment"][f"_PUNCTUAL_DEFAULT_{name}"]
        for name in ("DATABASE_URL", "REDIS_URL")
    }
    env["BROKER_URL"] = brokers["flower"]
    login = ("admin", "a-password")
    stack.start("flower", **env, FLOWER_PORT=str(port), FLOWER_BASIC_AUTH=":".join(login))
    site = httpx.Client(base_url=f"http://127.0.0.1:{port}", auth=login, timeout=60)
    with site:
        poll(lambda: answers(site, "/healthcheck"), within=30)
        [worker] = poll(lambda: site.get("/api/workers", params={"refresh": 1}).json(), within=20)
        assert worker == stack.nodes["worker", 1].hostname()
        # After the worker has enabled its events, Flower sees its runs.
        task = stack.create(schedule={"type": "interval", "every": 1})
        poll(lambda: "debug.echo" in site.get("/api/tasks").text, within=20)
        stack.api.delete(f"/tasks/{task['id']}")
    with Celery(broker=brokers["flower"], set_as_current=False) as app:
        app.conf.control_exchange = "punctual"
        names = [name for answer in app.control.ping(timeout=60, limit=3) for name in answer]
    assert sorted(name.partition("-")[0] for name in names) == ["celery", "celerybeat", "celerybeat"]
    assert stack.stop("flower", sig=signal.SIGTERM) == 0
    assert find_refusals(stack, stores) == []


def answers(site, path):
    try:
        return site.get(path).is_success
    except httpx.TransportError:
        return False


def publish(to, exchange, routing_key):
    to.basic_publish_confirm(to.prepare_message(b"[[], {}, {}]"), exchange=exchange, routing_key=routing_key)


@pytest.mark.parametrize(
    ("user", "action"),
    [
        ("web", lambda to: to.basic_get("default")),
        ("web", lambda to: to.queue_declare("mine")),
        ("web", lambda to: to.queue_delete("default")),
        ("web", lambda to: to.queue_purge("default")),
        ("web", lambda to: publish(to, "", "default")),
        ("web", lambda to: publish(to, "punctual.pidbox", "")),
        ("beat", lambda to: to.basic_get("punctual")),
        ("beat", lambda to: to.basic_get("punctual.dead")),
        ("beat", lambda to: to.queue_delete("punctual")),
        ("beat", lambda to: to.queue_declare("billing")),
        ("beat", lambda to: to.queue_delete("billing")),
        ("beat", lambda to: publish(to, "punctual.pidbox", "")),
        ("beat", lambda to: publish(to, "punctual.events", "worker.heartbeat")),
        ("worker", lambda to: to.basic_get("billing")),
        ("worker", lambda to: to.queue_delete("billing")),
        ("worker", lambda to: to.queue_purge("billing")),
        ("worker", lambda to: to.queue_declare("mine")),
        ("worker", lambda to: to.basic_get("punctual.dead")),
        ("worker", lambda to: to.queue_purge("punctual.dead")),
        ("worker", lambda to: publish(to, "amq.fanout", "")),
        ("flower", lambda to: to.basic_get("default")),
        ("flower", lambda to: to.basic_get("punctual")),
        ("flower", lambda to: to.queue_delete("default")),
        ("flower", lambda to: publish(to, "", "default")),
        ("flower", lambda to: publish(to, "punctual", "punctual")),
        ("flower", lambda to: publish(to, "punctual.events", "worker.heartbeat")),
    ],
)
def test_a_user_of_rabbitmq_may_not(stack, brokers, user, action):
    with Connection(brokers["admin"]) as connection:
        connection.default_channel.queue_declare("billing", durable=True, auto_delete=False)
    with Connection(brokers[user]) as connection, pytest.raises(AccessRefused):
        action(connection.default_channel)


@pytest.mark.parametrize("user", ["web", "beat", "worker", "flower"])
def test_a_user_of_rabbitmq_cannot_use_other_virtual_hosts(brokers, user):
    elsewhere = urlsplit(brokers[user])._replace(path="//").geturl()
    with Connection(elsewhere) as connection, pytest.raises((NotAllowed, AccessRefused)):
        connection.connect()

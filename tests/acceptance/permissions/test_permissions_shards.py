"""Two shards on their own servers, which ask for passwords. They are set up as in the section Links of the guide."""

import os
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

import httpx
import psycopg
import pytest
from amqp.exceptions import AccessRefused
from celery import Celery
from kombu import Connection
from sqlalchemy import make_url
from support.stack import Stack, at
from support.store_users import FILES, connect, create_users, find_refusals, password, redis_url, run
from support.stores import poll

from app.db import shards
from app.shards import layout
from deploy.server.shards import links
from deploy.server.shards.addresses import Addresses
from deploy.server.stores import embedded_postgres, embedded_stores
from deploy.server.supervisor import data_files

pytestmark = pytest.mark.timeout(900)  # the first test includes the creation of all users

LINK_PASSWORD = "the-password-of-the-links"
HOURLY = {"target": "debug.echo", "schedule": {"type": "interval", "every": 3600}}


def as_role(url, role):
    secret = LINK_PASSWORD if role == "link" else password(role)
    return make_url(url).set(username=f"punctual_{role}", password=secret).render_as_string(hide_password=False)


def settings_of(servers, role):
    first, second = (as_role(url, role) for url in servers)
    # the prefixed name wins over the settings.env of the clone
    return {"DATABASE_URL": first, "PUNCTUAL_DATABASE_URL": first, "PUNCTUAL_SHARD_URLS": second}


def punctual(servers, *words):
    link_urls = " ".join(as_role(url, "link") for url in servers)
    env = settings_of(servers, "owner") | {"PUNCTUAL_SHARD_LINK_URLS": link_urls}
    return run(sys.executable, "-m", "punctual.cli", *words, **env)


def apply_permissions(servers):
    for url in servers:
        create_users(FILES, url, LINK_PASSWORD=LINK_PASSWORD)


def start_server(last):
    data = last.enter_context(embedded_stores.temporary_folder())
    last.enter_context(data_files.lock_folder(data))
    url = last.enter_context(embedded_postgres.run(data, **embedded_postgres.SCRATCH_SETTINGS))
    rules = "local all postgres trust\nlocal all all scram-sha-256\n"
    (data / embedded_postgres.FOLDER / "pg_hba.conf").write_text(rules)
    with connect(url) as server:
        server.execute("SELECT pg_reload_conf()")
    return url


@pytest.fixture(scope="module")
def servers():
    """The administrator's URL of each shard, after a split into an empty database and a later migration."""
    with ExitStack() as last:
        urls = [start_server(last), start_server(last)]
        create_users(FILES, urls[0])
        run(sys.executable, "-m", "punctual.cli", "migrate", DATABASE_URL=as_role(urls[0], "owner"))
        apply_permissions(urls)
        assert "The split is complete" in punctual(urls, "shards", "split", "--yes")
        apply_permissions(urls)
        with connect(urls[1]) as server:  # the links are outdated, as after a migration that adds a column
            server.execute("COMMENT ON SCHEMA punctual_everywhere IS NULL")
        punctual(urls, "migrate")
        yield urls


@pytest.fixture(scope="module")
def stores(servers, brokers, redis_port):
    def of(user):
        return {"REDIS_URL": redis_url(redis_port, user), "BROKER_URL": brokers[user]}

    return {"admin": of("admin")} | {user: of(user) | settings_of(servers, user) for user in ("web", "beat", "worker")}


@pytest.fixture(scope="module")
def stack(stores, engine):
    stack = Stack(os.environ | stores["admin"], engine)
    try:
        stack.start("web", **stores["web"])
        for name in ("beat", "worker"):
            for shard in ("0", "1"):
                stack.start(name, shard, **stores[name], PUNCTUAL_SHARD=shard)
        stack.wait_ready()
        poll(lambda: len(stack.api.get("/cluster").json()["workers"]) == 2, within=60, every=0.2)
        yield stack
        stack.stop_all()
    finally:
        stack.close()


@pytest.fixture
def api(stack, stores):
    """The client of the API. The test fails if a server has refused anything."""
    yield stack.api
    assert find_refusals(stack, stores) == []


def shard_of(task):
    return layout.of_bucket(int(task["id"][-1], 16), 2)


def create_in(api, shard, **fields):
    """Create tasks until one is in this shard, and delete the others."""
    for _ in range(100):
        answer = api.post("/tasks", json=HOURLY | fields)
        assert answer.status_code == httpx.codes.CREATED, answer.text
        if shard_of(answer.json()) == shard:
            return answer.json()
        assert api.delete(f"/tasks/{answer.json()['id']}").is_success
    raise AssertionError(f"no task was created in shard {shard}")


def test_names_lists_and_imports_span_the_shards(api):
    names = [create_in(api, shard, name=f"named-{shard}")["name"] for shard in (0, 1)]
    assert set(names) <= {task["name"] for task in api.get("/tasks").json()["items"]}
    assert api.post("/tasks", json=HOURLY | {"name": names[1]}).status_code == httpx.codes.CONFLICT
    items = [HOURLY | {"name": name, "priority": 9} for name in (*names, "imported")]
    items[1]["schedule"] = {"type": "after", "task": names[0]}
    answer = api.post("/tasks/import", json={"items": items})
    assert answer.is_success, answer.text
    assert (answer.json()["created"], len(answer.json()["updated"])) == (["imported"], 2)
    for path in ("/runs", "/stats", "/incidents", "/audit", "/targets", "/tasks?q=named"):
        assert api.get(path).is_success, path
    assert api.get("/cluster").json()["queues"][0]["depth"] is not None


def test_beats_copy_limits_and_calendars_and_start_limited_runs(api, stack, servers):
    assert api.put("/limits/one", json={"concurrency": 1}).is_success
    assert api.put("/calendars/office", json={}).is_success
    with connect(servers[1]) as server:
        server.execute("DELETE FROM limits; DELETE FROM calendars")
        poll(lambda: server.execute("SELECT FROM limits, calendars").rowcount, within=30)
    schedule = {"type": "cron", "expression": "0 7 * * *", "calendar": "office"}
    tasks = [create_in(api, shard, limit="one", schedule=schedule) for shard in (0, 1)]
    for task in tasks:
        assert api.post(f"/tasks/{task['id']}/run").is_success
    for task in tasks:
        assert stack.ended(task, within=60)[-1]["state"] == "succeeded"
        assert api.delete(f"/tasks/{task['id']}").is_success
    assert api.delete("/limits/one").is_success
    assert api.delete("/calendars/office").is_success


@pytest.mark.parametrize("shard", [0, 1])
def test_a_follower_in_another_shard_runs_and_gets_the_new_name(api, stack, shard):
    first = create_in(api, shard, schedule={"type": "interval", "every": 3600, "anchor": at(3000)})
    second = create_in(api, 1 - shard, schedule={"type": "after", "task": first["id"]})
    assert api.post(f"/tasks/{first['id']}/run").is_success
    assert stack.ended(second, within=60)[0]["state"] == "succeeded"
    assert api.patch(f"/tasks/{first['id']}", json={"name": f"renamed-{shard}"}).is_success
    poll(lambda: api.get(f"/tasks/{second['id']}").json()["schedule"]["task"] == f"renamed-{shard}", within=30)


def test_a_wait_reads_the_runs_of_another_shard(api, stack):
    first = create_in(api, 0, schedule={"type": "manual"})
    wait = create_in(api, 1, target="upstream.wait", kwargs={"tasks": [first["name"]]}, schedule={"type": "manual"})
    for task in (wait, first):
        assert api.post(f"/tasks/{task['id']}/run").is_success
    assert stack.ended(wait, within=60)[0]["state"] == "succeeded"


def test_a_key_has_one_quota_and_an_app_can_call_each_shard(api, stack, brokers):
    key = api.post("/keys", json={"name": "k", "role": "editor", "max_tasks": 2}).json()["key"]
    with httpx.Client(base_url=api.base_url, headers={"Authorization": f"Bearer {key}"}, timeout=60) as own:
        tasks = [create_in(own, shard) for shard in (0, 1)]
        assert own.post("/tasks", json=HOURLY).is_client_error
        with Celery("anybody", broker=brokers["admin"], backend="rpc://", set_as_current=False) as app:

            def ask(call, **fields):
                return app.send_task(f"punctual.{call}", kwargs=fields, queue="punctual").get(timeout=60)

            for task in tasks:
                follower = ask("create_task", target="debug.echo", schedule={"type": "after", "task": task["id"]})
                ask("run_task", task=task["id"])
                assert stack.ended(follower, within=60)[0]["state"] == "succeeded"
                ask("change_task", task=task["id"], name=f"called-{shard_of(task)}")
                ask("delete_task", task=follower["id"])
                assert ask("delete_task", task=task["id"])["state"] == "deleted"
            app.backend.result_consumer.stop()
        assert own.post("/tasks", json=HOURLY).is_success


def test_an_app_gets_the_warnings_about_tasks_of_another_shard(api, brokers):
    with Celery("anybody", broker=brokers["admin"], backend="rpc://", set_as_current=False) as app:

        def warnings(call, task, **fields):
            sent = app.send_task(f"punctual.{call}", kwargs={"task": task["id"], **fields}, queue="punctual")
            return " ".join(sent.get(timeout=60).get("warnings", ()))

        upstream = create_in(api, 0, name="awaited")
        follower = create_in(api, 1, schedule={"type": "after", "task": "awaited"}, notify={"runs": "all"})
        wait = create_in(api, 1, target="upstream.wait", kwargs={"tasks": ["awaited"]})
        for task in (upstream, follower, wait):
            warnings("pause_task", task)
        assert "awaited is paused" in warnings("resume_task", follower)
        warnings("resume_task", wait)
        assert warnings("run_task", upstream) == ""
        assert wait["name"] in warnings("change_task", upstream, name="no longer awaited")
        for task in (wait, follower, upstream):
            warnings("delete_task", task)
        app.backend.result_consumer.stop()


def test_the_owner_sees_no_problem_and_the_backup_user_saves_each_shard(api, servers, tmp_path):
    assert "problem" not in punctual(servers, "shards", "status")
    run(sys.executable, "-m", "punctual.cli", "backup", str(tmp_path), **settings_of(servers, "backup"))
    assert list((tmp_path / "shard-1").iterdir())


def test_a_forgotten_setting_does_not_give_the_links_the_password_of_the_owner(servers, tmp_path):
    env = os.environ | settings_of(servers, "owner")
    punctual(servers, "backup", str(tmp_path))
    [file] = tmp_path.glob("shard-1/*.dump")
    for words in (["migrate"], ["shards", "split", "--yes"], ["restore", "--force", file]):
        argv = [sys.executable, "-m", "punctual.cli", *words]
        result = subprocess.run(argv, env=env, capture_output=True, text=True, check=False)
        assert result.returncode == 1
        assert "PUNCTUAL_SHARD_LINK_URLS: is required, because the links use the role punctual_link" in result.stderr
    with connect(servers[1]) as server:
        assert server.execute("SELECT FROM pg_user_mappings WHERE 'user=punctual_link' = ANY (umoptions)").rowcount == 1


def test_permissions_can_be_applied_while_a_split_replaces_the_views(servers):
    addresses = Addresses(urls=servers, link_urls=[as_role(url, "link") for url in servers], buckets=16)
    with connect(servers[1]) as server, connect(as_role(servers[1], "owner")) as owner, ThreadPoolExecutor() as pool:
        server.execute("COMMENT ON SCHEMA punctual_everywhere IS NULL")
        with owner.transaction():
            links.update(owner, shards.read_membership(server), addresses)
            applied = pool.submit(apply_permissions, servers[1:])
            waiting = "SELECT FROM pg_stat_activity WHERE application_name = 'psql' AND wait_event_type = 'Lock'"
            poll(lambda: server.execute(waiting).rowcount)
        applied.result()


@pytest.mark.parametrize(
    ("role", "statement"),
    [
        ("link", "SELECT FROM public.keys"),
        ("link", "SELECT FROM public.signing_key"),
        ("link", "SELECT FROM punctual_everywhere.tasks"),
        ("link", "UPDATE punctual_own.tasks SET name = ''"),
        ("link", "DELETE FROM punctual_own.runs"),
        ("link", "CREATE TABLE punctual_own.mine ()"),
        ("link", "CREATE TEMPORARY TABLE mine ()"),
        ("beat", "SELECT response FROM punctual_everywhere.saved_responses"),
        ("worker", "SELECT FROM punctual_links.tasks_0"),
        ("web", "INSERT INTO outgoing_outcomes SELECT"),
        ("web", "DELETE FROM shard_membership"),
    ],
)
def test_a_role_of_a_shard_may_not(servers, role, statement):
    with connect(as_role(servers[1], role)) as server:
        server.execute("SET default_transaction_read_only = off")  # it is only a default
        with pytest.raises(psycopg.errors.InsufficientPrivilege):
            server.execute(statement)


@pytest.mark.parametrize(
    "queue", ["shard1.default", "shard1.default.async", "shard1.punctual", "punctual.deferred.shard1"]
)
def test_a_worker_can_use_the_queues_of_a_shard_but_web_cannot_read_them(stack, brokers, queue):
    with Connection(brokers["worker"]) as connection:
        connection.default_channel.queue_purge(queue)
    with Connection(brokers["web"]) as connection, pytest.raises(AccessRefused):
        connection.default_channel.basic_get(queue)

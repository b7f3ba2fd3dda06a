"""Django's connections in Punctual's own workers, however the project sets Django up."""

import pytest
from sqlalchemy import make_url
from support.jobs import FOLDER, connect, ended
from support.stores import ON_ONE_BROKER, poll

pytestmark = ON_ONE_BROKER

KINDS = ["plain", "threaded", "async", "to_thread", "own_loop"]
OF_SHOP = "FROM pg_stat_activity WHERE application_name = 'shop' AND datname = current_database()"


@pytest.fixture
def start(stack, tmp_path):
    def start_worker(set_up, max_age):
        url = make_url(stack.env["DATABASE_URL"])
        database = {
            "ENGINE": "django.db.backends.postgresql",
            "NAME": url.database,
            "USER": url.username,
            "PASSWORD": url.password,
            "HOST": url.host,
            "PORT": url.port,
            "OPTIONS": {**url.query, "application_name": "shop"},
            "CONN_MAX_AGE": max_age,
        }
        (tmp_path / "shop_settings.py").write_text(f"TIME_ZONE = 'UTC'\nDATABASES = {{'default': {database}}}")
        env = {"PYTHONPATH": f"{FOLDER}:{tmp_path}", "PUNCTUAL_TASK_MODULES": "django_queries", "SET_UP": set_up}
        if set_up == "by the variable":
            env["DJANGO_SETTINGS_MODULE"] = "shop_settings"
        stack.start_worker(options="--concurrency=1", PUNCTUAL_ASYNC_PROCESSES="1", **env)
        poll(lambda: "own_loop" in stack.api.get("/targets").text, within=30)

    return start_worker


def result(stack, target):
    run = ended(stack, stack.create(target=target, schedule={"type": "now"}))
    assert run["state"] == "succeeded", (target, run["error"])
    return run["result"]


def backends(stack):
    with connect(stack) as connection:
        return {pid for [pid] in connection.execute(f"SELECT pid {OF_SHOP}")}


@pytest.mark.parametrize(("set_up", "max_age"), [("at import", 0), ("in a run", None), ("by the variable", 600)])
def test_no_run_fails_after_the_database_has_closed_all_connections(stack, start, set_up, max_age):
    start(set_up, max_age)
    before = {result(stack, kind) for kind in KINDS}
    with connect(stack) as connection:
        connection.execute(f"SELECT pg_terminate_backend(pid) {OF_SHOP}")
    poll(lambda: not backends(stack))
    assert not before & {result(stack, kind) for kind in KINDS}


def test_a_persistent_connection_is_reused_unless_it_is_inherited_or_in_a_transaction(stack, start):
    start("at import", None)
    result(stack, "threaded")
    poll(lambda: not backends(stack))
    first = result(stack, "plain")
    assert result(stack, "open_transaction") == first
    assert result(stack, "plain") != first


def test_the_end_of_a_run_closes_its_connection_but_not_the_cursor_of_a_concurrent_run(stack, start, tmp_path):
    start("at import", 0)
    result(stack, "plain")
    poll(lambda: not backends(stack))
    task = stack.create(target="iterate", args=[str(tmp_path / "gate")], schedule={"type": "now"})
    [run] = poll(lambda: stack.runs(task))
    poll(lambda: "opened" in stack.api.get(f"/runs/{run['id']}/output").text, within=30)
    result(stack, "async")
    (tmp_path / "gate").touch()
    assert ended(stack, task)["result"] == [7]

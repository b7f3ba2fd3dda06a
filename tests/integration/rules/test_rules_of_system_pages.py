"""The pages of deliveries, limits, the audit log and the forecast name the tasks of every shard."""

import pytest
from support import routes
from support.browsing import KEY


@pytest.fixture
def system_settings():
    return {"PUNCTUAL_HTTP_ALLOW_PRIVATE": "on"}


@pytest.mark.parametrize("shard_count", [1, pytest.param(2, marks=pytest.mark.slow)])
def test_a_delivery_names_the_task_and_the_host_of_its_webhook(system, app, sink, shard_count):
    notify = {"webhook": f"http://127.0.0.1:{sink.server_port}/secret-path"}
    task = system.create(name="backup", target="debug.fail", notify=notify, shard=shard_count - 1)
    system.call("POST", "/notifications/test", json={"task_id": task["id"]})
    system.run_until(lambda: len(sink.posts) == 2)
    browser = routes.sign_in(app, KEY)
    page = browser.get("/notifications").text
    assert page.count(">127.0.0.1 by webhook, for backup<") == 2
    assert "secret-path" not in page
    system.call("PATCH", f"/tasks/{task['id']}", json={"notify": None})
    assert browser.get("/notifications").text.count(">An earlier webhook, for backup<") == 2


@pytest.mark.slow
@pytest.mark.parametrize("shard_count", [2])
def test_filters_and_the_deletion_of_a_limit_cover_all_shards(system, app):
    system.call("PUT", "/limits/crm", json={"concurrency": 1})
    fields = {"limit": "crm", "labels": {"team": "a"}, "schedule": {"type": "cron", "expression": "0 18 * * *"}}
    for shard in range(2):
        system.create(name=f"in-shard-{shard}", shard=shard, **fields)
    browser = routes.sign_in(app, KEY)
    for address in ("/limits?delete=crm", "/audit?actor=Administr", "/forecast?label=team:a"):
        page = browser.get(address).text
        assert ("in-shard-0" in page, "in-shard-1" in page) == (True, True), address
    assert "2 runs due" in page

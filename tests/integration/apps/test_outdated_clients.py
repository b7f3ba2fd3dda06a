"""The System page names the apps that must upgrade their clients."""

import pytest
from support.firing import now

from app import settings
from punctual import release
from workers.apps import app_reports

ADVICE = "Apps need the client 0.9.0 or later."
CLIENT_0_9 = {"claims": True, "sends": True}


@pytest.fixture(autouse=True)
def _with_app(database, monkeypatch):
    monkeypatch.setenv("PUNCTUAL_EXTERNAL_TARGETS", "till.*@till")
    settings.load.cache_clear()
    yield
    monkeypatch.undo()
    settings.load.cache_clear()


def heartbeat(fields):
    held = {"kind": "held", "runs": [], "dropped": [], "queues": ["till"], "consumes": ["till"]}
    app_reports.report(reports=[held | fields], worker="celery@till", sent_at=now().isoformat())


def outdated(client):
    found = client.get("/api/v1/cluster").json["obstacles"]
    return [problem["message"] for problem in found if problem["kind"] == "outdated_client"]


def test_a_worker_without_claims_is_a_problem(client, browser):
    heartbeat({})
    assert outdated(client) == ["The client of the worker celery@till is older than 0.9.0."]
    assert "Upgrade the package <code>punctual-client</code>" in browser.get("/cluster").text


def test_a_worker_that_may_have_the_client_of_0_9_0_gets_only_the_advice(client, browser):
    heartbeat(CLIENT_0_9)
    assert outdated(client) == []
    assert ADVICE in browser.get("/cluster").text


def test_a_worker_that_announces_its_release_is_listed_with_it(client, browser):
    heartbeat(CLIENT_0_9 | {"release": release.CURRENT})
    page = browser.get("/cluster").text
    assert (outdated(client), ADVICE in page) == ([], False)
    assert '"client">{}.{}<'.format(*release.CURRENT) in page


def test_a_sync_process_that_names_no_scheduler_class_is_a_problem_while_it_runs(client):
    def lease(source, **fields):
        assert client.post(f"/api/v1/sources/{source}/lease", json={"process": "first", **fields}).status_code == 200

    lease("old")
    lease("new", scheduler="celery.beat.PersistentScheduler")
    assert outdated(client) == ["The client of the sync process of old is older than 0.9.0."]
    lease("old", is_leaving=True)
    assert outdated(client) == []

"""This release's `punctual.celery:Scheduler` with the real API of earlier releases, which reject unknown fields."""

import json
from contextlib import closing

import httpx
import pytest
from celery import Celery, beat
from support import old_api
from support.app_entries import API
from support.callers import KEY
from support.shards import connect
from support.stores import DATABASE, new_database

import punctual.celery
from deploy import restore
from punctual import Client
from punctual.celery.scheduler import way_back

pytestmark = [pytest.mark.slow, pytest.mark.real_clock]


@pytest.fixture(params=[("5a832f5", "0124"), ("6a7e282", "0131")], ids=["0.5.0", "0.6.0"])
def old(request, tmp_path):
    release, revision = request.param
    files = old_api.extract(tmp_path / "old", release)
    with new_database(f"{DATABASE}_old_server") as url:
        restore.migrate(url, revision)
        with connect(url) as connection:
            connection.execute(
                "INSERT INTO targets (name, queue, signature, documentation, last_seen_at)"
                " VALUES ('shop.report', 'default', '()', '', now())"
            )
        with old_api.start(files, DATABASE_URL=url) as old:
            yield old


def attach(client, old):
    def forward(request):
        response = old.send(request.method, request.url.path, json.loads(request.content))
        return httpx.Response(response.status_code, json=response.json)

    client.close()
    client._http = httpx.Client(base_url="http://punctual.invalid", transport=httpx.MockTransport(forward))
    return client


def states(old):
    return {task["name"]: task["state"] for task in old.ask("GET", f"{API}/tasks").json["items"]}


@pytest.mark.parametrize("has_fallback", [False, True])
def test_a_schedule_is_copied_and_rolled_back(old, tmp_path, monkeypatch, has_fallback):
    monkeypatch.setenv("PUNCTUAL_KEY", KEY)
    app = Celery("shop", broker="memory://", set_as_current=False)
    schedule = {"report": {"task": "shop.report", "schedule": 3600}}
    app.conf.update(beat_schedule=schedule, result_expires=0, punctual_fallback=has_fallback)
    file = str(tmp_path / "schedule")

    with closing(punctual.celery.Scheduler(app, schedule_filename=file)) as scheduler:
        attach(scheduler.lease.client, old)
        attach(scheduler.copier.client, old)
        for _ in range(4):
            scheduler.lease.renew()
            scheduler.handover.step()
        assert scheduler.punctual_identity.is_known, "otherwise the process would send no call"
        assert states(old) == {"report": "active"}

    with closing(beat.PersistentScheduler(app, schedule_filename=file)) as ordinary:
        entries = way_back.prepare(ordinary, attach(Client(), old)).pause(with_entries=True)
    assert [entry["key"] for entry in entries] == ["report"]
    assert states(old) == {"report": "paused"}

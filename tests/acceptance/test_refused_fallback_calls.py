"""The fallback of a real beat with django-celery-beat, whose rows must not record a refused call."""

from contextlib import closing

import pytest
from support import agenda, loopback
from support.ports import free_port
from support.stack import KEY
from support.stores import poll

from drill import servers

pytestmark = [pytest.mark.processes, pytest.mark.slow]

ROWS = ("recurring", "one-off")


def test_refused_rows_stay_due_and_are_sent_once(tmp_path):
    agenda.install(tmp_path / "packages", loopback.with_package_index())
    env = {"PUNCTUAL_URL": f"http://127.0.0.1:{free_port()}", "PUNCTUAL_KEY": KEY, "AGENDA_FALLBACK": "true"}
    with servers.redis_server(tmp_path) as server, server.client() as client:
        env["AGENDA_BROKER"] = server.url
        with closing(agenda.Agenda("refused", "django", tmp_path, tmp_path / "packages", env)) as app:
            app.edit("empty")
            client.set("agenda", "no list")  # Redis then refuses the calls, but accepts inquiries
            app.follow()
            poll(lambda: "sending the calls" in app.log(), within=60, every=0.5)
            app.edit("create", "recurring", every=1)
            app.edit("create", "one-off", after=1)
            poll(lambda: all(app.log().count(f"due task {row}") > 1 for row in ROWS), within=30, every=0.5)
            poll(lambda: app.edit("show", "recurring")["count"] == 0)

            client.delete("agenda")
            app.start_worker()
            poll(lambda: len(app.calls("recurring")) > 10, within=30, every=0.5)

            assert len(app.calls("one-off")) == 1
            assert not app.edit("show", "one-off")["enabled"]

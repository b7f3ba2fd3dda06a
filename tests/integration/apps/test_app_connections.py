"""`punctual.celery:Scheduler` in an app whose connection to a second database breaks."""

import os
import subprocess
import sys

import pytest
from support.browsing import KEY

from app import db

# in a process of its own, because Django's settings are global
APP = """
import sys
from celery import Celery, schedules
from django.conf import settings
from django.db import connections
from sqlalchemy import make_url
import punctual.celery

url = make_url(sys.argv[1])
database = {"ENGINE": "django.db.backends.postgresql", "NAME": url.database, "HOST": url.host, "PORT": url.port}
database |= {"USER": url.username, "PASSWORD": url.password, "OPTIONS": dict(url.query), "CONN_MAX_AGE": None}
settings.configure(DATABASES={"default": database, "replica": dict(database)})
backends = []

class AsksReplica(schedules.schedule):
    def is_due(self, last_run_at):
        backends.append(connections["replica"].cursor().execute("SELECT pg_backend_pid()").fetchone()[0])
        return False, 0

def step(times):
    for _ in range(times):
        scheduler.lease.renew()
        scheduler.copier.cleanup_at = 0
        scheduler.copier.asker.watch("index", is_asked=True)
        scheduler.copier.step()

app = Celery("shop", broker="memory://", result_expires=0)
app.conf.beat_schedule = {"index": {"task": "shop.index", "schedule": AsksReplica(1)}}
scheduler = punctual.celery.Scheduler(app, schedule_filename="schedule")
scheduler.lease.renew()  # no worker is there to record the inquiry
process = f'"{scheduler.lease.process}"'
connections["default"].cursor().execute("UPDATE sources SET on_broker = on_broker || %s", [process])
step(3)
connections["default"].cursor().execute("SELECT pg_terminate_backend(%s, 60000)", backends[-1:])
step(3)
print(len(set(backends)), scheduler.copier.asker.problems)
"""


@pytest.mark.slow
def test_an_own_is_due_gets_a_new_connection_after_its_old_one_was_closed(url, configure, tmp_path, pytestconfig):
    configure(PUNCTUAL_EXTERNAL_TARGETS="shop.*@celery")
    env = os.environ | {"PUNCTUAL_URL": url, "PUNCTUAL_KEY": KEY, "PYTHONPATH": str(pytestconfig.rootpath)}
    command = [sys.executable, "-c", APP, db.engines().default.url.render_as_string(hide_password=False)]

    result = subprocess.run(command, env=env, cwd=tmp_path, capture_output=True, text=True, check=False)

    assert result.stdout == "2 {}\n", result.stderr
    assert "Call punctual.celery.connect(app)" in result.stderr

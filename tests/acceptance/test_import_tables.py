"""`import --from celery` reads the code and the tables of an app with the real django-celery-beat."""

import json
import os
import subprocess
import sys

import pytest
from support import loopback
from support.stores import ROOT

PACKAGES = ["django-celery-beat==2.9.0", "django-timezone-field==7.2.2", "python-crontab==3.4.0", "cron-descriptor<2"]

APP = """
import celery, django
from celery.schedules import crontab
from django.conf import settings

database = {"ENGINE": "django.db.backends.sqlite3", "NAME": "site.sqlite3"}
settings.configure(INSTALLED_APPS=["django_celery_beat"], DATABASES={"default": database}, USE_TZ=True)
django.setup()
app = celery.Celery("site", broker="memory://", timezone="Europe/Paris")
app.conf.beat_scheduler = "django"
app.conf.beat_schedule = {
    "off": {"task": "site.note", "schedule": 5},
    "often": {"task": "site.note", "schedule": 90.5, "args": ["old"], "options": {"expire_seconds": 30}},
    "daily": {"task": "site.note", "schedule": crontab("0,30", 7), "options": {"headers": {"a": 1}, "expires": 5}},
}
"""
PROGRAM = """
import datetime, json, shop
from django.core import management, serializers
from django_celery_beat import models, schedulers
from punctual.cli.errors import CliError
from punctual.cli.importers.from_beat import celery_app
from punctual.cli.importers.from_beat import django_celery_beat

def read():
    try:
        return describe(celery_app.convert("shop"))
    except CliError as exc:
        return str(exc)

def describe(conversion):
    tasks = {draft.fields["name"]: draft.fields for draft in conversion.drafts}
    return {"tasks": tasks, "disabled": conversion.disabled, "notes": list(map(str, conversion.notes))}

def dump():
    tables = (models.PeriodicTask, models.IntervalSchedule, models.CrontabSchedule)
    return json.loads(serializers.serialize("json", [row for table in tables for row in table.objects.all()]))

found = {"unmigrated": read()}
management.call_command("migrate", verbosity=0)
found["before_a_start"] = read()
schedulers.DatabaseScheduler(shop.app)
rows = models.PeriodicTask.objects
rows.create(name="only in the table", task="site.note", interval=rows.get(name="off").interval)
rows.filter(name="off").update(enabled=False)
rows.filter(name="often").update(last_run_at="2026-01-02T03:04:05Z")
shop.app.conf.beat_schedule["often"]["args"] = ["new"]
before = dump()
found |= {"app": read(), "has_written": dump() != before}
schedulers.DatabaseScheduler(shop.app)
found["dump"] = describe(django_celery_beat.convert(dump(), now=datetime.datetime.now(datetime.UTC)))

class Own(schedulers.DatabaseScheduler):
    Model = models.SolarSchedule

for name, scheduler in {
    "own": Own, "unnamed": "celery.beat:PersistentScheduler", "plain": "celery.beat.PersistentScheduler"
}.items():
    shop.app.conf.beat_scheduler = scheduler
    found[name] = read()
print(json.dumps(found))
"""


@pytest.fixture(scope="module")
def found(tmp_path_factory):
    """The results of imports while the app and its tables change."""
    folder = tmp_path_factory.mktemp("site")
    pip = [sys.executable, "-m", "pip", "-q", "install", "--no-deps", "--no-compile", "--target", folder / "packages"]
    subprocess.run([*pip, *PACKAGES], env=loopback.with_package_index(), check=True, timeout=240)
    (folder / "shop.py").write_text(APP)
    env = os.environ | {"PYTHONPATH": os.pathsep.join([str(ROOT), str(folder / "packages")])}
    return json.loads(subprocess.check_output([sys.executable, "-c", PROGRAM], cwd=folder, env=env))


def test_the_app_gives_the_same_tasks_as_a_dump_after_a_start_of_its_scheduler(found):
    tasks = found["app"]["tasks"]
    assert tasks == found["dump"]["tasks"]
    assert tasks.keys() == {"often", "daily", "only in the table", "celery.backend_cleanup"}
    assert (tasks["often"]["args"], tasks["often"]["schedule"]["anchor"]) == (["new"], "2026-01-02T03:04:05Z")
    assert found["app"]["disabled"] == {"off": "site.note"}
    assert "daily: the option expires is left out, as in django-celery-beat" in found["app"]["notes"]
    assert not found["has_written"]


def test_entries_that_have_no_row_yet_are_imported(found):
    assert found["before_a_start"]["tasks"].keys() == {"off", "often", "daily"}


def test_the_tables_are_ignored_if_the_app_names_another_scheduler(found):
    assert found["plain"]["tasks"].keys() == {"off", "often", "daily"}


@pytest.mark.parametrize(
    ("case", "message"),
    [
        ("unmigrated", "cannot read the tables of django-celery-beat: no such table"),
        ("unnamed", "the setting `beat_scheduler` does not name it"),
        ("own", "keeps entries in the model SolarSchedule"),
    ],
)
def test_an_import_that_could_be_incomplete_fails(found, case, message):
    assert message in found[case]

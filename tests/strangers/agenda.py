"""An app that changes its schedule while it runs. AGENDA_STORE chooses its scheduler, and AGENDA_NAME its data.

As a program, it reads one edit per line, such as `["create", "report", {"every": 2}]`, and prints the result.
"""

import json
import os
import sys
import time
from datetime import UTC, datetime, timedelta
from pathlib import Path

from celery import Celery, schedules

import punctual
import punctual.celery

STORE, NAME, FOLDER = os.environ["AGENDA_STORE"], os.environ["AGENDA_NAME"], Path(os.environ["AGENDA_FOLDER"])

app = Celery(NAME, broker=os.environ["AGENDA_BROKER"])
app.conf.update(task_default_queue="agenda", control_exchange="agenda", beat_max_loop_interval=1)
app.conf.punctual_owner = f"{NAME}-beat"
app.conf.punctual_fallback = os.environ.get("AGENDA_FALLBACK")
app.conf.beat_schedule_filename = str(FOLDER / f"{NAME}.beat")
punctual.celery.connect(app)


@app.task(name="agenda.note", bind=True)
def note(self, name, case, text=""):
    run = punctual.current_run() if self.request.get("punctual") else None
    call = {"name": name, "case": case, "text": text, "at": time.time(), "slot": run and run.scheduled_for.timestamp()}
    call["headers"] = {key: value for key, value in (self.request.headers or {}).items() if "punctual" not in key}
    with (FOLDER / "calls").open("a") as journal:
        journal.write(json.dumps(call) + "\n")


class Switched(schedules.schedule):
    """Is due only while a file exists."""

    def is_due(self, last_run_at):
        return super().is_due(last_run_at) if (FOLDER / "switch").exists() else schedules.schedstate(False, 0.5)


if STORE == "file":
    app.conf.beat_schedule = {
        "plain": {"task": "agenda.note", "args": [NAME, "plain"], "schedule": 1},
        "switched": {"task": "agenda.note", "args": [NAME, "switched"], "schedule": Switched(1)},
        "delayed": {"task": "agenda.note", "args": [NAME, "delayed"], "schedule": 1, "options": {"countdown": 0.1}},
    }
    if due := os.environ.get("AGENDA_DUE"):
        last_run_at = datetime.fromtimestamp(float(due), UTC) - timedelta(days=1)
        daily = {"args": [NAME, "daily"], "schedule": timedelta(days=1), "last_run_at": last_run_at}
        app.conf.beat_schedule["daily"] = app.conf.beat_schedule["delayed"] | daily
elif STORE == "redbeat":
    from redbeat import RedBeatSchedulerEntry

    app.conf.update(redbeat_redis_url=os.environ["AGENDA_REDIS"], redbeat_key_prefix=f"{NAME}:")
    app.conf.beat_scheduler = "redbeat.RedBeatScheduler"
elif STORE in {"django", "subclass", "unnamed"}:
    import django
    from django.conf import settings

    database = {"ENGINE": "django.db.backends.sqlite3", "NAME": FOLDER / f"{NAME}.sqlite3"}
    database["OPTIONS"] = {"timeout": 30, "transaction_mode": "EXCLUSIVE", "init_command": "PRAGMA synchronous=OFF"}
    settings.configure(INSTALLED_APPS=["django_celery_beat"], DATABASES={"default": database}, TIME_ZONE="UTC")
    django.setup()

    from django_celery_beat import models, schedulers

    class OwnScheduler(schedulers.DatabaseScheduler):
        def apply_async(self, entry, *args, **options):
            entry.kwargs = entry.kwargs | {"text": f"row {entry.model.name}"}
            return super().apply_async(entry, *args, **options)

        def tick(self, *args, **options):
            (FOLDER / "alive").touch()
            return super().tick(*args, **options)

    if STORE != "unnamed":
        app.conf.beat_scheduler = "agenda:OwnScheduler" if STORE == "subclass" else "django"


class Rows:
    def __init__(self):
        from django.db import connection  # noqa: PLC0415

        self.rows = models.PeriodicTask.objects
        if not connection.introspection.table_names():
            with connection.schema_editor() as editor:  # the migrations would take seconds
                for model in django.apps.apps.get_models():
                    editor.create_model(model)

    def begin(self):
        """Lock the database until `commit`. Without `atomic`, SQLite would commit with Django's first savepoint."""
        self.transaction = django.db.transaction.atomic()
        self.transaction.__enter__()

    def commit(self):
        self.transaction.__exit__(None, None, None)

    def create(self, name, every=None, after=None, **fields):
        if every:
            fields["interval"], _ = models.IntervalSchedule.objects.get_or_create(every=every, period="seconds")
        else:
            at = datetime.now(UTC) + timedelta(seconds=after)
            fields |= {"clocked": models.ClockedSchedule.objects.create(clocked_time=at), "one_off": True}
        self.rows.create(name=name, **{"task": "agenda.note", "args": json.dumps([NAME, name])} | fields)

    def create_many(self, count):
        """Create rows that are due once a day, a quarter of them with a crontab of their own."""
        daily, _ = models.IntervalSchedule.objects.get_or_create(every=1, period="days")
        crontabs = [models.CrontabSchedule(minute=each % 60, hour=each % 24) for each in range(count // 4)]
        times = [{"crontab": each} for each in models.CrontabSchedule.objects.bulk_create(crontabs)]
        times += [{"interval": daily}] * (count - len(times))
        self.rows.bulk_create(
            models.PeriodicTask(name=f"row {number}", task="agenda.note", args=json.dumps([NAME, "row"]), **when)
            for number, when in enumerate(times)
        )

    def change(self, name, text=None, new_name=None, **fields):
        row = self.rows.get(name=name)
        vars(row).update(fields, name=new_name or name, kwargs=json.dumps({"text": text}) if text else row.kwargs)
        row.save()

    def change_silently(self, name, text):
        self.rows.filter(name=name).update(kwargs=json.dumps({"text": text}))

    def change_interval_silently(self, every, new):
        models.IntervalSchedule.objects.filter(every=every).update(every=new)

    def delete(self, name):
        self.rows.get(name=name).delete()

    def empty(self):
        self.rows.all().delete()

    def show(self, name):
        row = self.rows.get(name=name)
        return {"enabled": row.enabled, "count": row.total_run_count, "has_run": bool(row.last_run_at)}


class Keys:
    def begin(self):
        """Do nothing, because RedBeat never writes the definition of an entry back."""

    commit = begin

    def create(self, name, every=None, after=None, enabled=True):
        from redbeat.schedules import rrule  # noqa: PLC0415

        schedule = every or rrule("SECONDLY", dtstart=datetime.now(UTC) + timedelta(seconds=after), count=1)
        RedBeatSchedulerEntry(name, "agenda.note", schedule, args=[NAME, name], enabled=enabled, app=app).save()

    def change(self, name, text=None, new_name=None, **fields):
        entry = self._load(name)
        if new_name:
            entry.delete()
        vars(entry).update(fields, name=new_name or name, kwargs={"text": text} if text else entry.kwargs)
        entry.save()

    change_silently = change

    def delete(self, name):
        self._load(name).delete()

    def empty(self):
        from redbeat.schedulers import get_redis  # noqa: PLC0415

        get_redis(app).delete(*get_redis(app).keys(f"{NAME}:*"))

    def damage(self):
        from redbeat.schedulers import get_redis  # noqa: PLC0415

        get_redis(app).set(f"{NAME}::schedule", "no sorted set")

    def show(self, name):
        entry = self._load(name)
        return {"enabled": entry.enabled, "count": entry.total_run_count, "has_run": bool(entry.total_run_count)}

    def _load(self, name):
        return RedBeatSchedulerEntry.from_key(f"{NAME}:{name}", app=app)


if __name__ == "__main__":
    editor = Keys() if STORE == "redbeat" else Rows()
    for line in sys.stdin:
        action, *arguments, options = json.loads(line)
        print(json.dumps(getattr(editor, action)(*arguments, **options)), flush=True)

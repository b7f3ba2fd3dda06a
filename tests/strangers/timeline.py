"""The beat of an app whose clock stands still. It answers each line of JSON, which names a method of `Beat`.

Its arguments are the store, the start as a timestamp, and the URL of Redis. With PUNCTUAL_KEY, Punctual follows it.
With FALLBACK, Punctual has been down since the start.
"""

import json
import math
import os
import sys
from datetime import UTC, datetime
from pathlib import Path
from uuid import uuid4
from zoneinfo import ZoneInfo

import django
import redbeat
import time_machine
from celery import Celery, schedules
from django import conf, db
from kombu.utils.json import dumps
from redbeat.schedules import rrule

import punctual.celery
from punctual.celery.scheduler import (
    copier,
    fallback,
    fallback_calls,
    identity,
    inquiries,
    instructions,
    lease,
    own_calls,
    turn,
)
from punctual.celery.scheduler.reading import choice

STORE, START, REDIS_URL = sys.argv[1:]
TIMES = {"start_time", "last_run_at", "expires", "clocked", "daily", "dtstart", "until"}

app = Celery("shop", broker="memory://")
app.conf.update(timezone="Europe/Paris", beat_cron_starting_deadline=300, task_default_queue="shop", result_expires=0)


def at(second):
    return datetime.fromtimestamp(float(START) + second, UTC)


class Tables:
    def __init__(self):
        databases = {
            name: {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"} for name in ("default", "north")
        }
        conf.settings.configure(INSTALLED_APPS=["django_celery_beat"], DATABASES=databases, TIME_ZONE="Europe/Paris")
        django.setup()
        from django_celery_beat import models, schedulers  # noqa: PLC0415 - only after the setup

        for connection in db.connections.all():
            with connection.schema_editor() as editor:
                for model in django.apps.apps.get_models():
                    editor.create_model(model)
        self.models, self.scheduler_class = models, schedulers.DatabaseScheduler

    def create(self, name, entry):
        self._save(self.models.PeriodicTask(name=name), entry, entry)

    def change(self, name, entry, **fields):
        self._save(self.models.PeriodicTask.objects.using(entry.get("using")).get(name=name), entry, fields)

    def delete(self, name, _entry):
        self.models.PeriodicTask.objects.get(name=name).delete()

    def _save(self, row, entry, fields):
        using = entry.get("using")
        for field, value in fields.items():
            if field == "every":
                row.interval = self.models.IntervalSchedule.objects.using(using).create(every=value, period="seconds")
            elif field == "clocked":
                row.clocked, row.one_off = self.models.ClockedSchedule.objects.create(clocked_time=value), True
            elif field == "minutely":
                row.crontab = self.models.CrontabSchedule.objects.create()
            elif field == "daily":
                local = value.astimezone(ZoneInfo(entry.get("zone", "UTC")))
                row.crontab = self.models.CrontabSchedule.objects.create(
                    minute=local.minute, hour=local.hour, timezone=local.tzinfo
                )
            else:
                setattr(row, field, value)
        row.args = json.dumps([row.name, entry.get("value")])
        row.save(using=using)


class Tenants(Tables):
    def __init__(self):
        super().__init__()

        class TenantEntry(self.scheduler_class.Entry):
            def save(self):
                rows = type(self.model).objects.using(self.model._state.db).filter(pk=self.model.pk)
                rows.update(last_run_at=self.model.last_run_at, total_run_count=self.model.total_run_count)

        class TenantScheduler(self.scheduler_class):
            Entry = TenantEntry

            def enabled_models(self):
                for tenant in ("default", "north"):
                    for row in self.Model.objects.using(tenant).filter(enabled=True).exclude(description="hidden"):
                        row.headers = json.dumps({"tenant": tenant})
                        yield row

        self.scheduler_class = TenantScheduler


class Keys:
    def __init__(self):
        app.conf.update(redbeat_redis_url=REDIS_URL, redbeat_key_prefix=f"{uuid4()}:", redbeat_lock_key=None)
        self.scheduler_class, self.entry_class = redbeat.RedBeatScheduler, redbeat.RedBeatSchedulerEntry

    def create(self, name, entry, **_):
        fields = {field: entry.pop(field) for field in ("task", "enabled", "options", "last_run_at") if field in entry}
        if "every" in entry:
            schedule = schedules.schedule(entry.pop("every"), **entry)
        elif "minutely" in entry:
            schedule = schedules.crontab()
        else:
            schedule = rrule(**{"freq": "SECONDLY"} | entry)
        self.entry_class(name, schedule=schedule, args=[name], app=app, **fields).save()

    change = create

    def delete(self, name, _entry):
        self.entry_class(name, app=app).delete()

    def reschedule(self, name, _entry):
        self.entry_class.from_key(app.conf.redbeat_key_prefix + name, app=app).reschedule()


class Beat:
    def __init__(self):
        self.clock = time_machine.travel(float(START), tick=False).start()
        self.store = {"django": Tables, "tenants": Tenants, "redbeat": Keys}[STORE]()
        self.channel = app.connection().channel()

    def move(self, second):
        self.clock.move_to(float(START) + second)

    def edit(self, action, name, entry, fields):
        entry = {"task": "shop.job"} | entry | fields
        entry |= {field: at(entry[field]) for field in TIMES & entry.keys()}
        getattr(self.store, action)(name, entry, **{field: entry[field] for field in fields})

    def start(self):
        self.scheduler = self.store.scheduler_class(app)

    def tick(self):
        while self.scheduler.tick() <= 0 and STORE != "redbeat":  # RedBeat sends all due entries in one tick
            pass

    def take_messages(self):
        return [message.serializable() for message in iter(lambda: self.channel.basic_get("shop", no_ack=True), None)]


class FollowedBeat(Beat):
    """Takes the steps of the threads of `punctual.celery:Scheduler`."""

    def start(self):
        punctual.celery.connect(app)
        super().start()
        client, reader = punctual.Client(), choice.reader(self.scheduler, type(self.scheduler))
        schedule = identity.Identity(choice.owner(app), type(self.scheduler))
        self.copier = copier.Copier(client, lease.Lease(client, schedule), reader)
        self.caller = own_calls.OwnCaller(self.scheduler, reader, "beat")

    def ask_for_lease(self):
        self.copier.lease.renew()
        return self.copier.lease.owner, self.copier.lease.process

    def tick(self):
        self.copier.lease.renew()
        self.copier.changes.idle_scan_at = self.copier.sync_at = 0
        while self.copier.step() == 0:
            pass

    def send(self, claim, answer):
        self.caller._follow(claim, answer)
        return self.caller.entry


class FallbackBeat(FollowedBeat):
    def start(self):
        super().start()
        self.scheduler.send_in_fallback = self.scheduler.apply_entry
        self.turn = turn.Turn(at(0))
        self.turn.boundary = at(0)
        calls = fallback_calls.Calls(self.copier.reader)
        inquirer = inquiries.Inquirer(self.scheduler.app, self.copier.lease.identity, "timeline")
        inquirer.has_broker = True
        nothing = instructions.Instructions(Path("missing"))
        self.fallback = fallback.Fallback(self.copier, nothing, self.turn, calls, inquirer)

    def tick(self):
        self.turn.begins_at, self.turn.stepped_at = 0, math.inf  # the monotonic clock keeps running
        self.fallback.changes.idle_scan_at = 0
        self.fallback.check_all()
        self.fallback.step()
        while 0 in self.fallback.check_at.values():
            self.fallback.step()


if __name__ == "__main__":
    kind = FollowedBeat if "PUNCTUAL_KEY" in os.environ else Beat
    beat = FallbackBeat() if "FALLBACK" in os.environ else kind()
    for line in sys.stdin:
        method, *arguments = json.loads(line)
        print(dumps(getattr(beat, method)(*arguments)), flush=True)

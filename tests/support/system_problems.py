"""Puts the fixture `system` into each state with a problem. The end of a `with` block repairs it."""

import os
import tempfile
from contextlib import contextmanager
from datetime import timedelta
from pathlib import Path
from types import SimpleNamespace
from unittest import mock
from uuid import uuid4

import psycopg
from sqlalchemy import text, update

from app import clock, db, settings
from app.broker import alarms
from app.db import stalls
from app.models import Node, Task
from app.monitoring import backups, nodes, snapshots
from app.problems import system_incidents
from support import receivers
from support.capped_users import capped_user
from support.replicas import plain
from support.system.worker import Worker


def change_nodes(kind, **values):
    with db.transaction() as session:
        session.execute(update(Node).where(Node.kind == kind).values(**values))


def age_processes():
    """End the time that new processes get."""
    for kind in ("beat", "worker", "app"):
        change_nodes(kind, started_at=Node.started_at - timedelta(hours=1))


def reported(kind, **details):
    """Return the state in which the beats or workers have reported this. Their next report repairs it."""

    @contextmanager
    def state(_system, _task):
        change_nodes(kind, details=Node.details.concat(details))
        yield

    return state


def await_incident(system, subject):
    def find():
        return [each for each in system.get("/incidents", open=1)["items"] if each["subject"] == subject]

    return system.run_until(find, within=90, step=3)


def pass_time(system, seconds):
    system.advance(seconds)
    system.work()
    system.settle()


@contextmanager
def stalled_commits(system, _task):
    with db.transaction() as probe:
        probe.execute(text(f"SELECT {stalls.MARK_PROBE}"))
        system.advance(6)
        yield


@contextmanager
def clock_skew(_system, _task):
    details = {"role": "standby", "buckets": [], "last_tick_age": 0, "clock_ahead": 300}
    details["problems"] = {"undeclared_queues": [], "invalid_entries": []}
    names = ("beat@two", "beat@three")
    for name in names:
        nodes.announce(None, "beat", name, timedelta(0), details)
    yield
    with db.transaction() as session:
        for name in names:
            nodes.remove(session, name)


@contextmanager
def no_beat(system, _task):
    system.beat.stop()
    pass_time(system, 60)  # the canaries fall silent too
    yield
    system.beat.start()


@contextmanager
def no_workers(system, _task):
    system.worker.stop()
    yield
    system.add_worker()


@contextmanager
def lost_worker(system, _task):
    worker = system.add_worker()
    worker.is_silent = True
    pass_time(system, 6)
    yield
    worker.is_silent = False


@contextmanager
def absent_machine(system, _task):
    with db.transaction() as session:
        session.execute(text("INSERT INTO machines (name, seen_at) VALUES ('web2', now() - interval '1 hour')"))
    await_incident(system, "machine")
    yield
    with db.transaction() as session:
        session.execute(text("UPDATE machines SET is_removed = true"))


@contextmanager
def duplicate_machine(system, _task):
    with db.transaction() as session:
        session.execute(text("INSERT INTO machines (name) VALUES ('web2')"))
    for number in (1, 2):
        start_host(system, number)
    system.run_until(lambda: "2 hosts" in str(system.get("/cluster")["obstacles"]), within=60, step=3)
    yield
    with db.transaction() as session:
        session.execute(text("UPDATE machines SET is_removed = true"))


@contextmanager
def outdated_client(system, _task):
    with mock.patch.dict(os.environ, PUNCTUAL_EXTERNAL_TARGETS="till.*@till"):
        settings.load.cache_clear()
        system.post("/sources/till/lease", process="first")
        yield
        system.post("/sources/till/lease", process="first", is_leaving=True)
    settings.load.cache_clear()


def start_host(system, number, start=None):
    """Start a worker of the machine web2. All hosts are clones, and so have the same host name."""
    worker = Worker(system.broker, f"celery-{len(system.workers)}@web2", queues=("web2",))
    worker.host = {"id": start or str(number), "name": "shop", "address": f"10.0.0.{number}"}
    system.workers.append(worker)
    return worker


@contextmanager
def nearly_full_disk(system, _task):
    for beat in system.beats:
        beat.scheduler.node.disks.shortages[Path("/")] = None
    with mock.patch("shutil.disk_usage", return_value=SimpleNamespace(total=10**10, free=10**8)):
        await_incident(system, "disk")
        yield
    for beat in system.beats:
        beat.scheduler.node.disks.shortages.clear()


@contextmanager
def watched_backups(system, timer="active"):
    """Yield the folder of the service's backups, beside a systemctl that prints the state of the timer."""
    with tempfile.TemporaryDirectory() as name, mock.patch.dict(os.environ, PATH=f"{name}:{os.environ['PATH']}"):
        program = Path(name, "systemctl")
        program.write_text(f'#!/bin/sh\n[ "$*" = "is-active punctual-backup.timer" ] && echo {timer}')
        program.chmod(0o755)
        with mock.patch.dict(os.environ, {backups.FOLDER_VARIABLE: name}):
            for beat in system.beats:
                beat.scheduler.node.backups = backups.Watch()
            yield Path(name)
    for beat in system.beats:
        beat.scheduler.node.backups = backups.Watch()


def write_backup(folder, hours_ago):
    path = folder / f"punctual-{uuid4().hex}.dump"
    path.touch()
    os.utime(path, ((clock.now() - timedelta(hours=hours_ago)).timestamp(),) * 2)


@contextmanager
def overdue_backup(system, _task):
    with watched_backups(system) as folder, mock.patch.object(system_incidents, "BACKUP_GRACE", timedelta(0)):
        write_backup(folder, hours_ago=72)
        await_incident(system, "backup")
        yield


@contextmanager
def failing_contact(system, _task):
    """The webhook of a task is gone. Its failure has ended, so that only the contact has an incident."""
    with receivers.sink() as gone, mock.patch.dict(os.environ, PUNCTUAL_HTTP_ALLOW_PRIVATE="on"):
        settings.load.cache_clear()
        gone.statuses += [410] * 10
        task = system.create(name="payroll", notify={"webhook": gone.url, "runs": "all"})
        await_incident(system, "contact")
        yield
        system.call("DELETE", f"/tasks/{task['id']}")
        system.run_for(60, step=3)
    settings.load.cache_clear()


@contextmanager
def no_broker(system, task):
    with system.broker.outage():
        system.post(f"/tasks/{task['id']}/run")
        system.run_for(21, step=3)
        yield


@contextmanager
def broker_alarm(system, _task=None):
    with mock.patch.object(alarms.alarm, "is_on", new=True):
        system.run_for(3, step=3)
        yield


@contextmanager
def workers_without_broker(system, _task):
    system.worker.lacks_broker = True
    system.run_for(3, step=3)
    yield
    system.worker.lacks_broker = False


def busy_for(*seconds):
    @contextmanager
    def state(system, task):
        system.worker.processes = 0
        system.post(f"/tasks/{task['id']}/run")
        for step in (0, *seconds):
            pass_time(system, step)
        yield
        system.worker.processes = 4

    return state


@contextmanager
def undeclared_queue(system, task):
    with system.broker.outage():
        system.post(f"/tasks/{task['id']}/run")
    entries = [{"name": name, "reason": "It has other arguments."} for name in ("default", "no-longer-used")]
    with reported("beat", problems={"undeclared_queues": entries, "invalid_entries": []})(system, task):
        yield


@contextmanager
def unused_broken_module(system, _task):
    system.worker.broken_modules = {"jobs": "SyntaxError in line 3."}
    await_incident(system, "module")
    yield
    system.worker.broken_modules = {}


@contextmanager
def reached_connection_limit(_system, _task):
    """Another process of Punctual has a user with a single connection."""
    url = db.engines().default.url.render_as_string(hide_password=False)
    with capped_user(url, 1) as user, psycopg.connect(plain(user.url), application_name="punctual"):
        yield


@contextmanager
def old_snapshot(system, task):
    with mock.patch.multiple(snapshots, MIN_RUNS=1, MIN_AGE=timedelta(0)), db.transaction() as dump:
        dump.execute(text("SET LOCAL idle_in_transaction_session_timeout = 0; SELECT pg_current_xact_id()"))
        system.advance(1)
        system.post(f"/tasks/{task['id']}/run")
        yield


@contextmanager
def unreadable_task(system, _task):
    task = system.create(name="unreadable", schedule={"type": "interval", "every": 2})
    with db.transaction() as session:
        session.execute(update(Task).where(Task.name == "unreadable").values(schedule={"type": "lunar"}))
    system.run_until(lambda: system.get("/cluster")["problems"]["paused_tasks"])
    yield
    system.call("DELETE", f"/tasks/{task['id']}")

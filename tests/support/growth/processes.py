"""Measures the work of beats and workers, and the checks at a start. Each database gets the same due work."""

import os
import threading
from unittest import mock

from sqlalchemy import text

from app import db, settings, shards
from app.monitoring import readiness
from app.process.routine import Routine
from app.runs import absent_workers
from beat import main as beat_main
from beat.chores.turns import ChoreThread
from beat.scheduler import PunctualScheduler
from deploy.server.commands.doctor import servers
from deploy.server.running.reloading import probes, task_check
from support import app_entries
from support.chains import after
from support.system import worker as workers
from support.system.loop_worker import LoopWorker
from web import main as web_main
from workers.node import heartbeat
from workers.targets import debug

TARGETS = (*workers.TARGETS, debug.sleep)

STEP = 3
"""The longest step that does not look like an outage of PostgreSQL."""

DAILY = {"type": "cron", "expression": "0 9 * * *"}


def count_beat(meter, beat):
    for thread in beat.threads:
        for chore in thread.all:
            meter.count(f"chore {chore.name}", chore, "step")
    meter.count("beat: tick", beat.scheduler, "tick")
    meter.count("beat: admitter", beat.scheduler.admitter, "step")
    meter.count("routine notifier", beat, "notify")


def count_worker(meter, worker):
    for step in ("announce", "finish", "renew", "receive", "sweep"):
        meter.count(f"worker: {step}", worker, step)


def run_threads(meter, system):
    """Give one turn to each chore and routine that a real beat starts, whether it has work or not."""
    for beat in system.beats:
        with shards.on(beat.shard):
            scheduler = PunctualScheduler(beat_main.celery_app, lazy=True)
            scheduler.create_parts(scheduler.entries.client, beat.scheduler.leases, beat.scheduler.publisher)
            with mock.patch.object(threading.Thread, "start"):
                scheduler._start_threads()
            for thread in scheduler.threads:
                _turn(meter, thread)
            scheduler.entries.client.close()


def _turn(meter, thread):
    if isinstance(thread, ChoreThread):
        for chore in thread.all:
            with meter.case(f"chore {chore.name}"):
                chore.step()
        thread.publisher.close()
    elif isinstance(thread, Routine):
        with meter.case(f"routine {thread.name}"):
            thread.work()
    else:
        with meter.case(f"beat: {thread.name}"):
            (thread.search if thread.name == "forerunner" else thread.step)()
        thread.publisher.close()


def do_due_work(meter, system, name, url):
    """Let each chore find work. `name` is a prefix for names, and `url` receives the calls."""
    app = system.add_app()
    _create_tasks(system, name, url)
    system.advance(4)
    system.beat.do_chores()  # before the tick, so that the overdue sweep fires
    system.broker.lose("default")
    system.run_for(9, step=STEP)
    app.is_silent = True
    system.create(target="shop.note", args=["unanswered"], timeout=1)
    system.call("PUT", f"/calendars/{name}", json={"weekend": ["SUN"], "closed": [system.clock.at(86_400)[:10]]})
    _hold_restored_run(system)
    _add_absent_machine(system, name)
    _lose_worker(meter, system)
    system.worker.durations["debug.sleep"] = 36
    system.create(target="debug.sleep", args=[0], timeout=1, notify={"webhook": url, "runs": "all", "slow_after": 3})
    system.run_for(39, step=STEP)
    system.worker.durations.clear()
    with meter.case("worker: forgotten attempts"):
        heartbeat.ForgottenAttempts(system.worker.name).check()


def _create_tasks(system, name, url):
    soon = {"type": "once", "at": system.clock.at(6)}
    system.call("PUT", f"/limits/{name}", json={"concurrency": 1})
    system.call("PUT", f"/calendars/{name}", json={"weekend": []})
    for _ in range(3):
        system.create()
        system.create(schedule=soon)
        system.create(limit=name, schedule=soon)
    system.create(target="http.request", kwargs={"url": url, "method": "POST", "json": {}})
    system.create(name=f"{name} first", schedule=soon)
    system.create(schedule=after(f"{name} first"))
    system.create(target="debug.fail", retry={"max_attempts": 2, "backoff": 1}, notify={"webhook": url})
    system.create(target="shop.note", args=["text"], schedule=soon)
    system.create(schedule=DAILY | {"calendar": name})
    system.create(schedule={"type": "interval", "every": 2}, max_runs=6, overlap="queue")
    system.create(schedule={"type": "interval", "every": 2}, max_runs=6, overlap="allow", expires=2)
    paused = system.create(schedule=DAILY)
    system.post(f"/tasks/{paused['id']}/pause", until=system.clock.at(8))
    app_entries.sync(system.client, app_entries.entry(f"{name} entry"))
    system.post(f"{app_entries.SOURCE}/report", process="beat", has_fallback=True)


def _hold_restored_run(system):
    run = system.post(f"/tasks/{system.create(schedule=DAILY)['id']}/run")
    with db.transaction() as session:
        session.execute(text("UPDATE runs SET waits_for = 'resume' WHERE id = :id"), {"id": run["id"]})


def _add_absent_machine(system, name):
    system.create(queue=name, schedule={"type": "interval", "every": 3}, max_runs=3, overlap="allow")
    row = text("INSERT INTO machines (name, seen_at, queues) VALUES (:name, :seen_at, :queues)")
    with db.transaction() as session:
        seen_at = system.clock.now() - absent_workers.MIN_ABSENCE
        session.execute(row, {"name": name, "seen_at": seen_at, "queues": f'["{name}"]'})


def _lose_worker(meter, system):
    """Kill the only worker with a run in progress. Its successor has a broken module, and finds late runs."""
    system.worker.durations["debug.sleep"] = 600
    system.create(target="debug.sleep", args=[0])
    system.settle()
    system.worker.kill()
    system.run_for(33, step=STEP)
    for address in ("/api/v1/cluster", "/api/v1/tasks", "/api/v1/tasks?cannot_run=1", "/", "/tasks", "/metrics"):
        with meter.case(f"GET {address} without a worker"):
            assert system.client.get(address).status_code == 200
    with meter.case("doctor without a worker"):
        list(servers.databases())
    system.worker.durations.clear()
    system.worker.broken_modules = {"reports": "ImportError: no module"}
    system.worker.is_silent = False
    system.run_for(6, step=STEP)
    system.worker.broken_modules = {}


def pull_on_event_loop(meter, system):
    system.worker.is_silent = True
    worker = system.add_worker(LoopWorker, targets=TARGETS)
    count_worker(meter, worker)
    system.create(target="debug.echo")
    system.tick()
    system.broker.lose("default")
    system.run_for(3, step=STEP)
    worker.stop()
    system.worker.is_silent = False


def start_processes(meter, system):
    for process in ("web", "beat", "worker"):
        with meter.case(f"start of {process}: readiness"):
            check = readiness.Readiness(process)
            assert not check.must_wait()
            assert not check.problems()
    with meter.case("start of web"):
        web_main.create_app()
    system.beat.stop()
    with meter.case("start of beat"):
        system.beat.start()
    count_beat(meter, system.beat)
    with meter.case("start of worker"):
        worker = system.add_worker(targets=TARGETS)
    system.run_for(18, step=STEP)  # the first check for obstacles waits
    with meter.case("stop of worker"):
        worker.stop()


def check_installation(meter, system):
    """Run the checks of `punctual server`, `reload` and `doctor`."""
    given = settings.load()
    with meter.case("server: stored tasks"):
        task_check.check_present(given, ())
    with meter.case("server: workers"):
        assert probes.ready_workers(given.database_urls) is not None
    with db.transaction() as session:
        offer = session.scalar(text("SELECT content FROM offers WHERE digest = :id"), {"id": system.worker.offer})
    targets = offer["targets"]
    changes = {
        "nothing": targets,
        "a new target": targets | {"reports.new": []},
        "a removed target": {name: each for name, each in targets.items() if name != "debug.sleep"},
    }
    for name, changed in changes.items():
        with meter.case(f"reload with {name}"), mock.patch("socket.gethostname", return_value="test"):
            found = task_check.compare(given, offer | {"targets": changed}, [os.getpid()])
        assert bool(found.new) == (name == "a removed target"), found
    with meter.case("doctor"):
        list(servers.databases())


def follow_across_shards(system, url):
    system.call("PUT", "/limits/of-shards", json={"concurrency": 1})
    system.call("PUT", "/calendars/of-shards", json={"weekend": []})
    for shard in (0, 1):
        system.create(shard, name=f"first in {shard}", schedule={"type": "once", "at": system.clock.at(4)})
        system.create(shard + 1, schedule=after(f"first in {shard}"))
        # otherwise only the incidents that happen to be left from before would decide whether `notify` has work
        system.create(shard, target="debug.fail", notify={"webhook": f"{url}/{shard}"})
    system.run_for(12, step=STEP)

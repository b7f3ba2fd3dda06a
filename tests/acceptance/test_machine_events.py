"""The main job after each event on an ordinary machine: a task starts once and on time, as its receiver sees it.

Add a row for a new event. The events need a mount namespace.
"""

import json
import subprocess
import sys
import time
from contextlib import contextmanager
from datetime import UTC, datetime

import httpx
import pytest
from support import receivers
from support.joined_machines import KEY, WITHIN, ended
from support.machine_events import SmallServer, empty, fill, lose_power, private_mounts, reused_process_id
from support.stores import ROOT, need, poll

from deploy.server.stores import embedded_stores
from deploy.server.systemd import units

pytestmark = [pytest.mark.slow, pytest.mark.processes, pytest.mark.timeout(600)]

JOBS = """
import os, signal, urllib.request
from celery import shared_task

@shared_task(name="call")
def call(url):
    urllib.request.urlopen(url, b"").close()

@shared_task(name="die")
def die(name):
    os.kill(os.getpid(), signal.Signals[name])

@shared_task(name="die_on_loop")
async def die_on_loop(name):
    os.kill(os.getpid(), signal.Signals[name])
"""
ONCE = {"max_attempts": 1, "max_lost": 0}


class Arrivals(list):
    """Adds the time to each request that a receiver stores."""

    def append(self, request):
        super().append((request[0], time.time()))


@pytest.fixture
def server(tmp_path):
    (tmp_path / "jobs.py").write_text(JOBS)
    with embedded_stores.temporary_folder() as data, private_mounts(data) as mounts, receivers.sink() as contact:
        server = SmallServer(data, tmp_path, mounts)
        server.contact = contact
        server.set(PUNCTUAL_TASK_MODULES="jobs", PUNCTUAL_HTTP_ALLOW_PRIVATE="on", PUNCTUAL_NOTIFY_WEBHOOK=contact.url)
        try:
            yield server
        finally:
            server.close()


def run_once(server, target, **fields):
    return ended(server.api, server.api.post("/tasks", {"target": target, "schedule": {"type": "now"}} | fields))


def check_main_job(server):
    """Run a request on an event loop, and a function in a pool process."""
    with receivers.echo() as receiver:
        receiver.seen = Arrivals()
        due = int(time.time()) + 4
        schedule = {"type": "once", "at": datetime.fromtimestamp(due, UTC).isoformat()}
        tasks = [
            server.api.post(
                "/tasks", {"target": name, "kwargs": {"url": f"{receiver.url}/{name}"}, "schedule": schedule}
            )
            for name in ("call", "http.request")
        ]
        runs = [ended(server.api, task) for task in tasks]
    assert [(run["state"], run["attempt"]) for run in runs] == [("succeeded", 1)] * 2
    assert sorted(path.rpartition("/")[2] for path, _ in receiver.seen) == ["call", "http.request"]
    assert all(due <= arrival <= due + 10 for _, arrival in receiver.seen)


def metrics(server):
    url = f"http://127.0.0.1:{server.env['PORT']}/metrics"
    return httpx.get(url, headers={"Authorization": f"Bearer {KEY}"}, timeout=WITHIN).raise_for_status().text


def problems(server):
    return [each["kind"] for each in server.api.get("/cluster")["obstacles"]]


@contextmanager
def power_loss(server):
    server.start()
    task = server.api.post("/tasks", {"target": "debug.echo", "schedule": {"type": "manual"}})
    lose_power(server.process, server.data)
    empty(server.mounts.shm)
    with reused_process_id(server.mounts.disk / "postgresql"):
        server.start()
        yield
    assert server.api.get(f"/tasks/{task['id']}")["state"] == task["state"]


@contextmanager
def lost_zone_and_locale(server):
    server.start()
    server.stop()
    with (server.mounts.disk / "postgresql/postgresql.conf").open("a") as file:
        file.write("timezone = 'US/Gone'\nlog_timezone = 'US/Gone'\nlc_time = 'xx_XX.UTF-8'\n")
    server.set(TZ="US/Gone", LANG="xx_XX.UTF-8")
    server.start()
    yield


@contextmanager
def logout(server):
    """Delete the shared memory of the server, as logind does when its account logs out."""
    server.start()
    _, segment = (server.mounts.disk / "postgresql/postmaster.pid").read_text().splitlines()[6].split()
    subprocess.run(["ipcrm", "--shmem-id", segment], check=True)
    empty(server.mounts.shm)
    run_once(server, "die", args=["SIGKILL"], retry=ONCE)  # so that the pool needs a new process
    yield
    server.call("backup")  # with new connections
    poll(lambda: "punctual_http_request_seconds_count" in metrics(server), within=WITHIN)
    server.stop()
    server.start()


@contextmanager
def full_shm(server):
    server.start()
    filler = fill(server.mounts.shm)
    run_once(server, "die", args=["SIGKILL"], retry=ONCE)
    fill(server.mounts.shm)
    yield
    assert "punctual_process_info" in metrics(server)
    filler.unlink()
    poll(lambda: "punctual_http_request_seconds_count" in metrics(server), within=WITHIN)


@contextmanager
def full_shm_at_the_start(server):
    server.start()
    server.stop()
    fill(server.mounts.shm)
    server.start()
    yield
    assert "punctual_process_info" in metrics(server)


@contextmanager
def nearly_full_disk(server):
    def notifications():
        return [body.decode() for _, _, body in server.contact.posts if b"punctual.disk" in body]

    server.start()
    assert "disk_nearly_full" not in problems(server)
    filler = fill(server.mounts.disk, leave=40_000_000)
    poll(notifications, within=30)
    [problem] = [each for each in server.api.get("/cluster")["obstacles"] if each["kind"] == "disk_nearly_full"]
    assert str(server.data) in problem["message"]
    assert problem["message"] in notifications()[0]
    assert "…" not in json.dumps(json.loads(notifications()[0]), ensure_ascii=False)
    findings = json.loads(server.call("doctor", "--json", code=1).stdout)
    [finding] = [each for each in findings if each["subject"] == "disk"]
    assert finding["text"].startswith(problem["message"])
    yield
    filler.unlink()
    poll(lambda: "recovered" in notifications()[-1], within=30)
    assert len(notifications()) == 2
    assert "disk_nearly_full" not in problems(server)


@pytest.mark.parametrize(
    "event", [power_loss, lost_zone_and_locale, logout, full_shm, full_shm_at_the_start, nearly_full_disk]
)
def test_a_task_starts_once_and_on_time(server, event):
    with event(server):
        check_main_job(server)
    assert "restarting" not in server.output()


def test_the_service_reports_its_overdue_backup_also_after_a_reload(server, tmp_path):
    need("the folder of systemd's units", there=units.FOLDER.is_dir())
    (own_units := tmp_path / "units").mkdir()
    for path, text in units.render(units.Service(user="root", folder=tmp_path, data=server.data, keep=14)).items():
        (own_units / path.name).write_text(text)
    subprocess.run([*server.mounts.argv(tmp_path), "mount", "--bind", own_units, units.FOLDER], check=True)
    (tmp_path / "systemctl").write_text("#!/bin/sh\necho active")
    (tmp_path / "systemctl").chmod(0o755)
    server.set(PATH=f"{tmp_path}:{server.env['PATH']}")
    server.start()
    server.call("reload")
    started_early = "UPDATE nodes SET started_at = started_at - interval '2 hours'"
    script = f"""
from pathlib import Path
from deploy.server.backups import backup
from deploy.server.stores.embedded_postgres import database_url
with backup.connection(database_url(Path({str(server.data)!r}))) as link:
    link.execute({started_early!r})
"""
    subprocess.run([*server.mounts.argv(ROOT), sys.executable, "-c", script], check=True)
    [(_, _, alert)] = poll(lambda: server.contact.posts, within=30)
    assert f"{server.data}/backups has no backup." in json.loads(alert)["text"]
    findings = json.loads(server.call("doctor", "--json", code=1).stdout)
    assert [each["level"] for each in findings if each["subject"] == "backup"] == ["problem"]
    server.call("backup", str(server.data / "backups"))
    poll(lambda: b"punctual.backup recovered" in server.contact.posts[-1][2], within=90)


def test_a_first_start_names_a_full_shm(server):
    fill(server.mounts.shm)
    assert "No space left on device" in server.call("server", "--service", code=1).stderr


def test_a_run_whose_process_dies_names_the_signal(server):
    server.start()
    # an event loop survives SIGTERM
    for target, names in {
        "die": ("SIGBUS", "SIGKILL", "SIGTERM", "SIGHUP"),
        "die_on_loop": ("SIGBUS", "SIGKILL"),
    }.items():
        for name in names:
            run = run_once(server, target, args=[name], retry=ONCE)
            assert (run["state"], run["reason"], run["error"]["type"]) == ("failed", "lost", "WorkerLost")
            assert name in run["error"]["message"], target

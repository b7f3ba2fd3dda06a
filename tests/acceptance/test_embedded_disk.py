"""Signs of life do not wait for the disk of the embedded database, but all other commits do."""

import subprocess
import sys
import time
from contextlib import suppress
from dataclasses import replace
from types import SimpleNamespace

import psutil
import psycopg
import pytest
from support.replicas import plain
from support.stores import ROOT, poll

from deploy.server import supervisor
from deploy.server.folder import data_folder
from deploy.server.stores import embedded_postgres, embedded_stores

DISK = """
#include <fcntl.h>
#include <sys/syscall.h>
#include <unistd.h>

int fdatasync(int descriptor) {
    while (access("../disk/stalled", F_OK) == 0) usleep(10000);
    int count = open("../disk/flushes", O_WRONLY | O_APPEND);
    write(count, ".", 1);
    close(count);
    return syscall(SYS_fdatasync, descriptor);
}
"""
"""A library that counts PostgreSQL's flushes, and delays them while a file exists. Other writes go to the cache."""


@pytest.fixture
def site(make_stack, monkeypatch):
    """A stack on an embedded PostgreSQL with its usual settings."""
    stack = make_stack("redis")
    monkeypatch.delenv("DATABASE_URL")
    with embedded_stores.temporary_folder() as data:
        data_folder.prepare(data, {"database"})
        disk = data / "disk"
        disk.mkdir()
        subprocess.run(
            ["cc", "-shared", "-fPIC", "-w", "-xc", "-", "-o", disk / "disk.so"], input=DISK.encode(), check=True
        )
        (disk / "flushes").touch()
        for path in (disk, *disk.iterdir()):
            path.chmod(0o777)  # under root, PostgreSQL has another account
        with embedded_postgres.prepare(data, wal_sync_method="fdatasync") as server:
            program = replace(server.program, env={**server.program.env, "LD_PRELOAD": "../disk/disk.so"})
            database = embedded_postgres.Running(replace(server, program=program))
            try:
                database.start()
                stack.env["DATABASE_URL"] = server.url
                upgrade = [sys.executable, "-m", "alembic", "upgrade", "head"]
                subprocess.run(upgrade, cwd=ROOT, env=stack.env, check=True)
                stack.start_all(beats=1)
                yield SimpleNamespace(stack=stack, database=database, stall=disk / "stalled", flushes=disk / "flushes")
            finally:
                (disk / "stalled").unlink(missing_ok=True)
                stack.stop_all()
                supervisor.stop([database.process])


def count_commits(stack):
    with psycopg.connect(plain(stack.env["DATABASE_URL"]), autocommit=True) as connection:
        [(count,)] = connection.execute("SELECT pg_snapshot_xmax(pg_current_snapshot())::text::int")
    return count


def start_job(stack):
    job = stack.create(target="debug.sleep", args=[200], schedule={"type": "now"}, retry={"max_lost": 0})
    poll(lambda: [run for run in stack.runs(job) if run["state"] == "running"])
    return job


def assert_survived(stack, job):
    later = stack.create(schedule={"type": "now"})
    poll(lambda: [run for run in stack.runs(later) if run["state"] == "succeeded"], within=20)
    time.sleep(4)  # the shortest lease
    [run] = stack.runs(job)
    assert (run["state"], run["attempt"]) == ("running", 1)
    stack.api.post(f"/runs/{run['id']}/cancel")


def is_healthy(stack):
    return stack.api.get(f"http://127.0.0.1:{stack.port}/readyz?deep=1").is_success


def test_an_idle_system_seldom_flushes_and_still_notices_a_stalled_disk(site):
    stack = site.stack
    poll(lambda: is_healthy(stack), within=30)
    time.sleep(5)  # the first canaries
    commits, flushes = count_commits(stack), site.flushes.stat().st_size
    poll(lambda: count_commits(stack) > commits + 80, within=40, every=0.5)
    assert 0 < site.flushes.stat().st_size - flushes < 40

    site.stall.touch()
    deep_check = f"http://127.0.0.1:{stack.port}/readyz?deep=1"
    poll(lambda: "confirms no commits" in stack.api.get(deep_check).text, within=15)
    answer = stack.api.post("/tasks", json={"target": "debug.echo", "schedule": {"type": "manual"}})
    assert answer.status_code == 503
    site.stall.unlink()
    poll(lambda: is_healthy(stack), within=30)


def test_a_stall_that_exceeds_the_lease_of_a_new_job_does_not_end_it(site):
    job = start_job(site.stack)
    site.stall.touch()
    time.sleep(5)
    site.stall.unlink()
    assert_survived(site.stack, job)


def test_a_crash_loses_no_task_or_outcome_and_ends_no_job(site):
    stack = site.stack
    job = start_job(stack)
    time.sleep(8)  # the silence before a crash counts, so its heartbeats must have reached the disk
    done = stack.create(schedule={"type": "now"})
    [outcome] = poll(lambda: [run for run in stack.runs(done) if run["state"] == "succeeded"])
    last = stack.create(schedule={"type": "manual"})
    postmaster = psutil.Process(site.database.process.pid)
    for process in [*postmaster.children(), postmaster]:
        with suppress(psutil.NoSuchProcess):  # the others end by themselves after the first kill
            process.kill()
    poll(site.database.process.ended.is_set)
    poll(lambda: stack.api.get(f"/tasks/{last['id']}").is_success, within=30)
    poll(lambda: is_healthy(stack), within=30)
    assert [run["finished_at"] for run in stack.runs(done)] == [outcome["finished_at"]]
    assert_survived(stack, job)
    assert "the clock jumped" not in stack.tail("beat", lines=500)

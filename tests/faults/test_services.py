"""The whole system on each combination of servers in docs/guides/operating/services.md.

On Debian with micromamba, `DRILL=1 script/test tests/faults/test_services.py -k combination` downloads and starts the
servers. `-k faults_of` instead runs the failure drill against Redis Cluster, PgBouncer and RabbitMQ 4.3.
"""

import os
import random
import subprocess
import sys
import time
from dataclasses import replace
from functools import partial

import httpx
import psycopg
import pytest
from support import receivers
from support.stores import ROOT, fetched, poll

from deploy.server import supervisor
from drill import (
    pgbouncer,
    programs,
    rabbitmq_cluster,
    redis_cluster,
    report,
    runner,
    scenarios,
    servers,
    service_faults,
    services,
    stack,
    worker_faults,
)

pytestmark = [pytest.mark.campaign, pytest.mark.timeout(1800)]

CALL = """
import celery, sys
app = celery.Celery(broker=sys.argv[1], backend="rpc://")
app.send_task("debug.sleep", args=[6], queue="punctual").get(timeout=60)
print(app.send_task("punctual.get_task", kwargs={"task": "once-0"}, queue="punctual").get(timeout=60)["name"])
"""


def valkey():
    return programs.conda("valkey-server=9.1") / "valkey-server"


COMBINATIONS = {
    "direct": (
        18,
        None,
        lambda folder: services.sentinel(folder, valkey()),
        partial(services.rabbitmq, version="4.3", settings="consumer_timeout = 2000\n"),
    ),
    "transaction": (
        18,
        ("transaction", "unstable"),
        lambda folder: redis_cluster.running(folder, program=programs.conda("redis-server=8") / "redis-server"),
        partial(services.rabbitmq, version="4.2"),
    ),
    "session": (
        17,
        ("session",),
        lambda folder: redis_cluster.running(folder, program=valkey()),
        lambda folder: services.redis_with_tls(folder, valkey()),
    ),
}
"""The version of PostgreSQL, the mode and Debian suite of PgBouncer, Redis, and the broker."""


def run(*words, **env):
    return subprocess.check_output(
        [sys.executable, *words], cwd=ROOT, env={"PATH": os.environ["PATH"]} | env, text=True
    )


def do_main_job(running):
    with (
        receivers.sink() as sink,
        httpx.Client(base_url=running.api, headers={"Authorization": f"Bearer {running.key}"}, timeout=30) as api,
    ):
        schedules = {f"once-{n}": {"type": "once", "in": 2} for n in range(10)}
        schedules["cron"] = {"type": "cron", "expression": "* * * * *"}
        tasks = [
            {
                "name": name,
                "target": "http.request",
                "kwargs": {"method": "POST", "url": f"{sink.url}/{name}"},
                "schedule": schedule,
            }
            for name, schedule in schedules.items()
        ]
        answer = api.post("/tasks/bulk", json={"items": tasks})
        assert answer.is_success, answer.text
        poll(lambda: {path[1:] for path, *_ in sink.posts} == schedules.keys(), within=120)
        poll(lambda: api.get(f"http://127.0.0.1:{running.port}/readyz?deep=1").is_success, within=60, every=0.5)
        assert sum("once" in path for path, *_ in sink.posts) == 10


def back_up_and_restore(url, folder):
    services.grant(url)
    run("-m", "deploy.backup", folder, PUNCTUAL_DATABASE_URL=services.as_user(url, "punctual_backup"))
    with psycopg.connect(url) as owner:
        owner.execute("DELETE FROM tasks")
    run("-m", "deploy.restore", "--force", *folder.glob("*.dump"), PUNCTUAL_DATABASE_URL=url)
    services.grant(url)
    with psycopg.connect(services.as_user(url, "punctual_web")) as web:
        assert web.execute("SELECT FROM tasks WHERE name ~ '^once'").rowcount == 10
        assert web.execute("SELECT FROM pg_extension WHERE extname = 'pg_stat_statements'").rowcount == 1


@pytest.mark.parametrize("name", COMBINATIONS)
def test_tasks_calls_backup_and_restore_work_on_a_combination(name, tmp_path):
    (version, pooler, start_redis, start_broker), brokers = COMBINATIONS[name], []

    def stores(folder, exit_stack):
        enter = exit_stack.enter_context
        database, direct = enter(services.managed_database(folder, version))
        url = enter(pgbouncer.running(folder, direct, *pooler))[1] if pooler else direct
        brokers.append(enter(start_broker(folder)))
        return service_faults.ServiceStack(
            folder=folder,
            database=database,
            database_url=url,
            direct_url=direct,
            redis=enter(start_redis(folder)),
            rabbitmq=None,
            broker_url=brokers[0].url,
            links={},
        )

    with stack.running(stores=stores) as running:
        try:
            do_main_job(running)
            assert run("-c", CALL, brokers[0].plain_url) == "once-0\n"
            assert "Traceback" not in running.of("worker")[0].log.read_text(), "the broker ended the long call"
        finally:
            running.copy_logs(tmp_path / "logs")
        supervisor.stop([process.supervised for process in running.processes.values()])
        time.sleep(3)  # until then a restore counts the pooler's idle connections
        back_up_and_restore(running.direct_url, tmp_path / "backups")


def drill(faults, logs):
    results = list(runner.run(faults, replace(runner.SHORT, per_second=10), random.randrange(1000), print, logs))
    print(report.table(results))
    assert {result.fault: result.broken for result in results} == {fault.name: [] for fault in faults}


def test_faults_of_redis_cluster_and_pgbouncer(tmp_path):
    drill(service_faults.FAULTS, tmp_path)


@pytest.mark.parametrize("replicated", [False, True], ids=["one-node", "three-nodes"])
def test_faults_of_the_broker_on_rabbitmq_4(replicated, monkeypatch, tmp_path):
    script, path = fetched(services.rabbitmq_program, "4.3")
    monkeypatch.setattr(servers, "RABBITMQ", script)
    monkeypatch.setenv("PATH", path)
    # as docs/guides/operating/services.md requires of a cluster; RabbitMQ 3.10 lacks the setting
    monkeypatch.setattr(rabbitmq_cluster, "PEERS", rabbitmq_cluster.PEERS + "default_queue_type = quorum\n")
    faults = [*scenarios.SINGLE_FAULTS, *worker_faults.AMID_CALLS]
    of_broker = [
        replace(fault, variants=variants)
        for fault in faults
        if fault.replicated == replicated
        if (variants := tuple(each for each in fault.variants if "RabbitMQ" in f"{each.name} {each.broken_parts}"))
    ]
    assert of_broker
    drill(of_broker, tmp_path)

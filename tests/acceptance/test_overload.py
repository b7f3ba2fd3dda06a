"""A delay never adds work to a real worker, and a flood delays only itself."""

import os
import signal
import time
from collections import Counter
from contextlib import closing

import psycopg
import pytest
from support import receivers
from support.stack_runs import all_ended, children, states
from support.stores import ON_ONE_BROKER, poll

from app.messages import CALLS_QUEUE
from drill import tcp_proxy
from punctual.celery.shared.reports import REPORT

pytestmark = ON_ONE_BROKER

NOW = {"type": "now"}

COUNT_CLAIMS = """
    CREATE TABLE public.test_claims (run uuid);
    CREATE FUNCTION public.count_claim() RETURNS trigger LANGUAGE plpgsql
        AS 'BEGIN INSERT INTO public.test_claims VALUES (NEW.id); RETURN NULL; END';
    CREATE TRIGGER count_claim AFTER UPDATE OF claim_id ON runs FOR EACH ROW
        WHEN (NEW.target = 'debug.echo') EXECUTE FUNCTION public.count_claim()
"""


@pytest.fixture
def link(stack):
    """A link to PostgreSQL, whose `url` a worker can use."""
    link, url = tcp_proxy.database(stack.env["DATABASE_URL"])
    link.url = url
    with closing(link):
        yield link
        stack.stop("worker")


@pytest.fixture
def claims(stack):
    """Return a function that returns how often runs of `debug.echo` were claimed."""
    with psycopg.connect(stack.env["DATABASE_URL"].replace("+psycopg", ""), autocommit=True) as connection:
        connection.execute(COUNT_CLAIMS)
        yield lambda: connection.execute("SELECT count(*) FROM public.test_claims").fetchone()[0]
        connection.execute("DROP FUNCTION public.count_claim CASCADE; DROP TABLE public.test_claims")


def create(stack, count, **fields):
    answer = stack.api.post("/tasks/bulk", json={"items": [{"schedule": NOW} | fields] * count})
    assert answer.status_code == 201, answer.text
    return {task["id"] for task in answer.json()["items"]}


def test_a_large_pool_beside_a_slow_database_claims_each_run_once_and_loses_none(stack, link, claims):
    worker = stack.start_worker(options="--concurrency=32", DATABASE_URL=link.url)
    with link.slow(0.1):
        tasks = create(stack, 120, target="debug.echo", retry={"max_lost": 0, "max_attempts": 1})
        poll(lambda: all_ended(stack, tasks), within=60, every=0.5)
    assert Counter(states(stack, tasks)) == {("succeeded", 1): 120}
    assert claims() <= 1.2 * 120
    assert "requeued" not in worker.logs()


def test_reports_do_not_grow_the_pool_while_the_database_is_unavailable(stack, link):
    stack.start_worker(DATABASE_URL=link.url)
    idle = len(children(stack))
    heartbeat = {"kind": "held", "runs": [], "dropped": [], "queues": []}
    report = {"reports": [heartbeat], "worker": "celery@shop", "sent_at": None}
    with link.cut():
        for _ in range(40):
            stack.app.send_task(REPORT, kwargs=report, queue=CALLS_QUEUE, ignore_result=True)
        time.sleep(3)  # a pool that grows doubles several times per second
        assert len(children(stack)) <= idle
    poll(lambda: stack.depth(CALLS_QUEUE) == 0, within=30)
    assert all(run["state"] == "succeeded" for run in stack.ended(stack.create(schedule=NOW), within=30))


def test_a_call_that_is_due_during_a_flood_of_its_slow_host_starts_before_most_of_it(stack):
    with receivers.echo() as receiver:
        receiver.delay = 1
        worker = stack.start_worker(PUNCTUAL_ASYNC_PROCESSES="1", PUNCTUAL_ASYNC_RUNS_PER_HOST="2")
        os.killpg(worker.container.process.pid, signal.SIGSTOP)
        try:
            flood = create(stack, 100, target="http.request", kwargs={"url": f"{receiver.url}/slow"})
            poll(lambda: len(states(stack, flood)) == 100, within=30)
        finally:
            os.killpg(worker.container.process.pid, signal.SIGCONT)
        poll(lambda: len(receiver.seen) > 4, within=30)
        due = stack.create(target="http.request", kwargs={"url": f"{receiver.url}/due"}, schedule=NOW)
        [run] = stack.ended(due, within=60)
        stack.stop("worker", sig=signal.SIGKILL)
        assert run["lateness_ms"] < 10_000
        assert len(receiver.seen) < 50

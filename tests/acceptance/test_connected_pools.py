"""Connected workers with other pools and versions of Celery, and while they or their broker fail."""

import signal
import time
from collections import Counter
from contextlib import ExitStack, contextmanager
from datetime import UTC, datetime, timedelta

import pytest
from support import installations, jobs
from support.shop import ended, serving, stack  # noqa: F401 - a fixture
from support.stores import ROOT, SLOWDOWN, poll

from drill.tcp_proxy import server

ALWAYS = {
    "shop.sell": ("tea", "succeeded"),
    "shop.fail": ("no tea", "failed"),
    "shop.retry": (None, "succeeded"),
    "shop.replace": (None, "succeeded"),
    "shop.none": (None, "failed"),
}
PREFORK = {"shop.leave": (None, "failed"), "shop.die": (None, "failed")}
"""In other pools, these tasks end the whole worker."""

OUTAGE = 4
"""Seconds without the broker. Celery tries to connect after 2, 6 and 12 s. `integration/rules/` has longer outages."""

AGE_MESSAGE = "UPDATE runs SET published_at = published_at - interval '45 s' WHERE task_id = %s AND state = 'queued'"

AGE_LEASES = """
    UPDATE runs SET lease_until = lease_until - interval '55 s', heartbeat_at = heartbeat_at - interval '55 s'
    WHERE id IN (SELECT id FROM runs WHERE queue = 'shop' AND finished_at IS NULL FOR UPDATE SKIP LOCKED)
"""
"""Skips most of the minute for which a silent app keeps its runs."""


@pytest.fixture(scope="module", params=[pytest.param("5.4", marks=pytest.mark.matrix), "5.7"])
def environment(request, tmp_path_factory):
    """A virtual environment with a version of Celery."""
    folder = tmp_path_factory.mktemp("environment")
    installations.create(folder, pinned=False)
    celery = [f"celery[redis]=={request.param}.*", f"kombu=={request.param}.*"]
    installations.pip_install(folder, ROOT, *celery, "gevent", "packaging")
    return folder


@pytest.mark.timeout(900)  # the first one includes the installation
@pytest.mark.parametrize("pool", ["prefork", "threads", "gevent", "solo"])
def test_each_ending_is_recorded_once_in_every_pool(stack, environment, pool):
    with serving(stack, "-P", pool, "--concurrency=2", folder=environment):
        for target, (argument, state) in (ALWAYS | (PREFORK if pool == "prefork" else {})).items():
            run = ended(stack, target, *([argument] if argument else []), retry={"max_lost": 0})
            assert (target, run["state"], len(run["attempts"])) == (target, state, 1)
        if pool == "prefork":
            task = stack.create(
                target="shop.stubborn", args=[60], timeout=1, retry={"max_lost": 0}, schedule={"type": "now"}
            )
            [run] = stack.ended(task, within=30)
            assert (run["state"], run["attempt"]) == ("failed", 1)


@contextmanager
def executing(stack, path, count=40):
    """Start runs during the block, then wait until all have succeeded. Each is allowed a second attempt."""
    fields = {"schedule": {"type": "now"}, "retry": {"max_attempts": 2, "backoff": 0.1}}
    tasks = [stack.create(target="shop.note", args=[str(path), 0.5], **fields) for _ in range(count // 2)]
    yield
    tasks += [stack.create(target="shop.note", args=[str(path), 0.5], **fields) for _ in range(count // 2)]
    runs = [run for task in tasks for run in stack.ended(task, within=150)]
    assert Counter(run["state"] for run in runs) == {"succeeded": count}
    executions = Counter(path.read_text().split())
    assert {run["id"] for run in runs} == executions.keys()
    attempts = {run["id"]: run["attempt"] for run in runs}
    assert all(executions[run] <= attempts[run] for run in attempts), "a run was repeated without a recorded attempt"


def test_no_run_is_lost_or_repeated_when_the_worker_reconnects(stack, tmp_path):
    link, broker = server(stack.env["BROKER_URL"])
    with serving(stack, broker=broker), executing(stack, tmp_path / "notes"):
        time.sleep(2)
        with link.cut():
            time.sleep(OUTAGE)


def test_a_run_that_is_due_during_an_outage_starts_within_10_seconds_of_the_brokers_return(stack):
    link, broker = server(stack.env["BROKER_URL"])
    with serving(stack, broker=broker):
        ended(stack, "shop.sell", "tea")
        with link.cut():
            task = stack.create(target="shop.sell", schedule={"type": "now"}, args=["tea"])
            time.sleep(OUTAGE)
        returned = datetime.now(UTC)
        [run] = stack.ended(task)
        assert (run["state"], run["attempt"]) == ("succeeded", 1)
        assert datetime.fromisoformat(run["started_at"]) - returned < timedelta(seconds=10)


@pytest.mark.parametrize("end_signal", [signal.SIGTERM, signal.SIGKILL])
def test_no_run_is_lost_when_the_worker_ends(stack, tmp_path, end_signal):
    with ExitStack() as workers, executing(stack, tmp_path / "notes", count=20):
        first = workers.enter_context(serving(stack))
        time.sleep(2)
        first.kill(end_signal)
        first.container.wait(within=20 * SLOWDOWN)
        with jobs.connect(stack) as connection:
            connection.execute(AGE_LEASES)
        workers.enter_context(serving(stack))


def test_runs_that_wait_behind_a_long_one_start_once_if_it_blocks_the_main_thread(stack, tmp_path):
    notes = tmp_path / "notes"
    with serving(stack, "-P", "solo"):
        note_task = {"target": "shop.note", "schedule": {"type": "now"}}
        tasks = [stack.create(**note_task, args=[str(notes), seconds]) for seconds in (10, 0, 0, 0, 0, 0, 0)]
        poll(lambda: stack.runs(tasks[-1], state="queued"))
        for task in tasks[1:]:
            with jobs.connect(stack) as connection:  # now Punctual suspects that the message is lost
                connection.execute(AGE_MESSAGE, [task["id"]])
        runs = [run for task in tasks for run in stack.ended(task, within=30)]
    assert {(run["state"], run["attempt"]) for run in runs} == {("succeeded", 1)}
    assert sorted(notes.read_text().split()) == sorted(run["id"] for run in runs)

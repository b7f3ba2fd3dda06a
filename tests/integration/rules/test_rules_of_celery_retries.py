"""Celery's `Retry` repeats the runs of a task that states no attempts, and no other error does."""

import pytest
from celery import current_task
from celery.exceptions import Retry
from support.system.loop_worker import LoopWorker
from support.system.worker import TARGETS, Worker

import punctual
from app.broker.celery_app import celery_app
from app.runs.attempts import policy

pytestmark = pytest.mark.thorough

OPTIONS = {
    "autoretry_for": (OSError, punctual.PermanentFailure),
    "dont_autoretry_for": (PermissionError,),
    "max_retries": 2,
    "default_retry_delay": 0,
}
ERRORS = {
    "listed": OSError,
    "excluded": PermissionError,
    "other": KeyError,
    "permanent": punctual.PermanentFailure,
    "later": lambda: punctual.RetryLater(after=0),
    "bare": Retry,
    "retry": lambda: current_task.retry(exc=KeyError()),
    "more": lambda: current_task.retry(max_retries=4),
    "fewer": lambda: current_task.retry(max_retries=1),
    "arguments": lambda: current_task.retry(args=["listed"]),
    "countdown": lambda: current_task.retry(countdown=60),
}
retries_seen = []


def fail(*kinds):
    """Raise the error of each attempt. The last kind repeats itself."""
    retries = current_task.request.retries
    retries_seen.append(retries)
    kind = kinds[min(retries, len(kinds) - 1)]
    if kind == "unraised":
        current_task.retry(throw=False)
    elif kind:
        error = ERRORS[kind]()
        raise error


@celery_app.task(name="test.retries.plain", **OPTIONS)
def plain(*kinds):
    fail(*kinds)


@celery_app.task(name="test.retries.coroutine", **OPTIONS)
async def coroutine(*kinds):
    fail(*kinds)


@celery_app.task(name="test.retries.endless", **OPTIONS | {"max_retries": None})
def endless(*kinds):
    fail(*kinds)


@celery_app.task(name="test.retries.consuming", **OPTIONS)
def consuming(recipients):
    retries_seen.append(recipients.pop(0))
    raise current_task.retry(args=[recipients])


EXECUTORS = {"pool": (Worker, plain), "coroutine in pool": (Worker, coroutine), "loop": (LoopWorker, coroutine)}


@pytest.fixture
def start(system):
    def start_(kinds, worker=Worker, target=plain, **fields):
        retries_seen.clear()
        vars(target).pop("override_max_retries", None)  # Celery leaves it behind after `retry(max_retries=…)`
        system.worker.stop()
        system.add_worker(worker, targets=(*TARGETS, target))
        system.run_for(2, step=2)  # the beat learns of the executor
        return system.create(target=target.name, args=kinds, **fields)

    return start_


@pytest.mark.parametrize("executor", EXECUTORS)
@pytest.mark.parametrize(
    ("kinds", "state", "attempts"),
    [
        (["listed", None], "succeeded", 2),
        (["unraised", None], "succeeded", 2),
        (["listed"], "failed", 3),
        (["listed", "other"], "failed", 2),
        (["retry"], "failed", 3),
        (["bare"], "failed", 3),
        (["more"], "failed", 5),
        (["fewer"], "failed", 2),
        *(([kind], "failed", 1) for kind in ("other", "excluded", "permanent", "later", "arguments")),
    ],
    ids=str,
)
def test_only_celerys_retry_repeats_a_run(system, start, executor, kinds, state, attempts):
    [run] = system.ended(start(kinds, *EXECUTORS[executor]), within=30)
    assert (run["state"], retries_seen) == (state, list(range(attempts)))


@pytest.mark.parametrize(
    ("retry", "attempts"), [({"max_attempts": 1}, 1), ({"max_lost": 0}, 1), ({"max_attempts": 2}, 2)], ids=str
)
def test_a_stated_policy_gains_no_repeat(system, start, retry, attempts):
    [run] = system.ended(start(["listed"], retry=retry))
    assert (run["state"], len(retries_seen)) == ("failed", attempts)


def test_arguments_that_were_changed_in_place_repeat_no_work(system, start):
    [run] = system.ended(start([["ann", "bob"]], target=consuming))
    assert (run["state"], retries_seen) == ("failed", ["ann"])
    assert "other arguments" in run["error"]["message"]


def test_the_next_attempt_waits_for_the_countdown(system, start):
    task = start(["countdown", None])
    system.run_for(50, step=2)
    assert [run["state"] for run in system.runs(task)] == ["retrying"]
    assert [run["state"] for run in system.ended(task, within=15)] == ["succeeded"]


@pytest.mark.slow
def test_retries_without_a_maximum_end(system, start):
    [run] = system.ended(start(["listed"], target=endless), within=300)
    assert (run["state"], len(retries_seen)) == ("failed", policy.MAX_ASKED_ATTEMPTS)

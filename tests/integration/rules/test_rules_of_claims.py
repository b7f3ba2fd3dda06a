"""The cases of the claim. Each runs for the pool and for an event loop, by message and by pull.

A case checks only the calls that the target saw. Its worker has one of the two paths, so the other cannot hide a fault.

Add a case for each new guard of the claim.
"""

from contextlib import suppress
from dataclasses import dataclass, field

import psycopg
import pytest
from support.system.loop_worker import LoopWorker
from support.system.worker import TARGETS, Worker

import punctual
from app import errors, messages
from app.broker.celery_app import celery_app

QUEUES = ("default", messages.async_queue("default"))
YEARLY_IN_TOKYO = {"type": "cron", "expression": "0 9 1 1 *", "timezone": "Asia/Tokyo"}
ONE_RETRY = {"max_attempts": 2, "backoff": 1, "jitter": False}
FAIL_ONCE = "fail once"


@dataclass
class Call:
    args: list = field(default_factory=list)
    kwargs: dict = field(default_factory=dict)
    headers: dict = field(default_factory=dict)
    zone: str = "UTC"
    attempt: int = 1


calls = []


def note(request, args, kwargs):
    run = punctual.current_run()
    calls.append(Call(list(args), kwargs, request.headers, str(run.scheduled_for.tzinfo), run.attempt))
    if FAIL_ONCE in args and run.attempt == 1:
        raise RuntimeError(FAIL_ONCE)


@celery_app.task(name="test.claims.pool", bind=True)
def in_pool(self, *args, **kwargs):
    note(self.request, args, kwargs)


@celery_app.task(name="test.claims.loop", bind=True)
async def on_loop(self, *args, **kwargs):
    note(self.request, args, kwargs)


class Case:
    """A system whose workers have one executor and one path."""

    def __init__(self, system, executor, path):
        self.system = system
        self.path = path
        self.kind, self.target = {"pool": (Worker, in_pool), "loop": (LoopWorker, on_loop)}[executor]
        system.worker.stop()
        self.worker = self.add_worker()
        system.run_for(2, step=2)  # the beat learns of the executor

    def add_worker(self):
        worker = self.system.add_worker(self.kind, targets=(*TARGETS, self.target))
        if self.path == "message":
            worker.sweeper.searches.find_lines = lambda _queues: []
        else:
            worker.receive = lambda: False
        return worker

    def create(self, **fields):
        return self.system.create(target=self.target.name, **fields)

    def fire(self, **fields):
        """Create a task, and leave its run unclaimed."""
        task = self.create(**fields)
        self.system.tick()
        assert len(self.system.runs(task)) == 1
        return task

    def work(self):
        """Let the worker claim whatever it can. The beat does nothing, so that only the claim guards the run."""
        self.system.advance(2)
        while self.worker.receive():  # so that one claim gets all messages
            pass
        self.worker.step()

    def ended(self, task):
        return self.system.ended(task, within=20, step=2)

    def hold(self):
        return {queue: self.system.broker.hold(queue) for queue in QUEUES}

    def deliver(self, held):
        for queue, its_messages in held.items():
            self.system.broker.deliver(queue, its_messages)


@pytest.fixture(params=["pool by message", "pool by pull", "loop by message", "loop by pull"])
def case(request, system):
    calls.clear()
    case = Case(system, *request.param.split(" by "))
    yield case
    assert not any(job.batch.target == on_loop.name for job in case.worker.jobs), "the pool has replaced the loop"


@pytest.fixture
def before_answer(case, monkeypatch):
    """A list of events. Each happens after PostgreSQL has granted a claim, and before the worker learns of that."""
    events = []
    execute = psycopg.Cursor.execute

    def execute_and_delay(cursor, query, parameters=None, **options):
        result = execute(cursor, query, parameters, **options)
        if events and "claim_id" in (parameters or ()) and case.target.name in str(parameters) and cursor.rowcount:
            events.pop()()
        return result

    monkeypatch.setattr(psycopg.Cursor, "execute", execute_and_delay)
    yield events
    assert not events, "no claim was granted"


def test_a_target_gets_the_arguments_and_headers_of_its_task(case):
    case.fire(args=[1, "ü"], kwargs={"to": {"a": None}}, message_headers={"tenant": "acme"})
    case.work()
    assert calls == [Call([1, "ü"], {"to": {"a": None}}, {"tenant": "acme"})]


def test_runs_that_are_claimed_together_each_get_their_own_call(case):
    expected = [Call([number], headers={"tenant": number} if number % 5 == 0 else {}) for number in range(20)]
    due = {"target": case.target.name, "schedule": {"type": "now"}}
    case.system.create_all([due | {"args": call.args, "message_headers": call.headers} for call in expected])
    case.system.run_until(lambda: len(calls) >= len(expected), within=30, step=2)
    assert sorted(calls, key=lambda call: call.args) == expected


def test_a_target_gets_an_edit_that_followed_the_firing(case):
    task = case.fire(args=["old"], message_headers={"tenant": "old"})
    case.system.patch(f"/tasks/{task['id']}", args=["new"], message_headers={"tenant": "new"})
    case.work()
    assert calls == [Call(["new"], headers={"tenant": "new"})]


def test_a_run_by_hand_has_its_own_arguments_and_the_zone_of_its_task(case):
    task = case.create(schedule=YEARLY_IN_TOKYO, args=["usual"], kwargs={"order": 0})
    case.system.post(f"/tasks/{task['id']}/run", args=[], kwargs={"order": 42})
    case.ended(task)
    assert calls == [Call(kwargs={"order": 42}, zone="Asia/Tokyo")]


def test_a_follower_has_the_zone_of_its_chain(case):
    first = case.system.create(schedule=YEARLY_IN_TOKYO)
    follower = case.create(schedule={"type": "after", "task": first["id"]})
    case.system.post(f"/tasks/{first['id']}/run")
    case.ended(follower)
    assert calls == [Call(zone="Asia/Tokyo")]


def test_a_doubled_message_calls_the_target_once(case):
    case.fire()
    held = case.hold()
    for _ in range(2):
        case.deliver(held)
        case.deliver(held)
        case.work()
    assert calls == [Call()]


def test_the_message_of_an_earlier_attempt_does_not_start_the_next_one(case):
    task = case.fire(args=[FAIL_ONCE], retry=ONE_RETRY)
    first = case.hold()
    case.deliver(first)
    case.work()
    case.system.advance(2)
    case.system.tick()
    assert [(run["state"], run["attempt"]) for run in case.system.runs(task)] == [("queued", 2)]
    second = case.hold()

    case.deliver(first)
    case.worker.step()
    assert calls == [Call([FAIL_ONCE])]

    case.deliver(second)
    case.work()
    assert calls == [Call([FAIL_ONCE]), Call([FAIL_ONCE], attempt=2)]


def test_an_expired_run_does_not_start(case):
    case.fire(expires=1)
    case.fire(args=["valid"])
    case.work()
    assert calls == [Call(["valid"])]


def test_a_run_does_not_start_after_it_was_cancelled_or_its_task_was_deleted_or_moved(case):
    cancelled, deleted, moved, retargeted, _ = (case.fire(args=[number]) for number in range(5))
    case.system.post(f"/runs/{case.system.runs(cancelled)[0]['id']}/cancel")
    case.system.call("DELETE", f"/tasks/{deleted['id']}")
    case.system.patch(f"/tasks/{moved['id']}", queue="elsewhere")
    case.system.patch(f"/tasks/{retargeted['id']}", target="debug.echo")
    case.work()
    assert calls == [Call([4])]


def test_a_run_that_waits_for_its_limit_does_not_start(case):
    case.system.call("PUT", "/limits/one", json={"concurrency": 1})
    case.fire(args=["admitted"], limit="one")
    case.fire(args=["waiting"], limit="one")
    case.work()
    assert calls == [Call(["admitted"])]


def test_a_run_that_one_worker_has_claimed_does_not_start_in_another(case, before_answer):
    other = case.add_worker()
    case.fire()
    held = case.hold()
    case.deliver(held)

    def compete():
        case.deliver(held)
        other.step()

    before_answer.append(compete)
    case.work()
    assert calls == [Call()]


def test_a_claim_whose_answer_comes_after_its_rescue_starts_nothing(case, before_answer):
    task = case.fire()

    def stall():
        case.worker.is_silent = True
        case.add_worker()
        case.ended(task)
        case.worker.is_silent = False

    before_answer.append(stall)
    case.work()
    assert calls == [Call(attempt=2)]


def test_a_claim_whose_answer_is_only_slow_starts_its_run(case, before_answer):
    case.fire()
    before_answer.append(lambda: case.system.advance(2))
    case.work()
    assert calls == [Call()]


def test_a_claim_without_an_answer_is_undone_and_costs_no_attempt(case, before_answer):
    task = case.fire(retry={"max_lost": 0})

    def disconnect():
        raise psycopg.OperationalError("the connection is lost")

    before_answer.append(disconnect)
    with suppress(errors.Unavailable):  # the thread of the sweep logs it
        case.work()
    assert calls == []
    case.ended(task)
    assert calls == [Call()]


def test_a_draining_worker_starts_no_run(case):
    case.fire()
    case.worker.drain()
    case.work()
    assert calls == []

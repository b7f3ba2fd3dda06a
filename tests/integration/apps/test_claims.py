"""Claims of connected apps, and the runs that are sent to them again."""

import json
from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta
from decimal import Decimal

import pytest
from kombu.utils import json as celery_json
from sqlalchemy import func, select, update
from support.firing import fire, make, make_due, now

from app import db, settings
from app.broker.apps import run_signatures
from app.dispatch import outbox
from app.enums import RunState
from app.models import Attempt, Incident, Limit, Run, Task
from app.runs import cancelling, transitions
from app.runs.apps import resends
from app.runs.attempts import external
from app.tasks import lifecycle
from app.tasks.actions import extra_runs
from punctual.celery.shared import claims
from workers.apps import app_claims, app_reports


@pytest.fixture(autouse=True)
def _known(database, monkeypatch):
    monkeypatch.setenv("PUNCTUAL_EXTERNAL_TARGETS", "till.*@till,till.*@slow")
    settings.load.cache_clear()
    report(
        {
            "kind": "targets",
            "targets": [{"name": "till.sell", "signature": "()", "parameters": [], "documentation": ""}],
        }
    )
    yield
    monkeypatch.undo()
    settings.load.cache_clear()


@pytest.fixture
def send(fields, postbox):
    """Fire a task of the app. Return the reference in the message, as the app has it."""

    def call(max_lost=None):
        with db.transaction() as session:
            task = lifecycle.create(session, db.now(session), fields(target="till.sell", schedule={"type": "now"}))
            task.max_lost = max_lost
        fire(postbox.publish, [task.id])
        return run_signatures.sign(postbox.sent[-1].reference).encode()

    return call


def report(content, worker="celery@till"):
    app_reports.report(reports=[content], worker=worker, sent_at=now().isoformat())


def heartbeat(*held, worker="celery@till", has_claims=True):
    content = {"kind": "held", "runs": list(held), "dropped": [], "queues": ["till"], "consumes": ["till"]}
    report(content | {"claims": has_claims}, worker)


def entry(run, retries=0):
    claim = {"kind": "claim", "id": str(claims.make_id(0, 0, retries)), "run": run, "continues": retries > 0}
    return claim | {"target": "till.sell", "queue": "till", "timelimit": []}


def ask(*entries):
    answers = app_claims.answer(list(entries), "celery@till")
    return [answers.get(each["id"], {}).get("answer") for each in entries]


def changed_arguments(claim):
    answer = app_claims.answer([claim], "celery@till")[claim["id"]]
    assert answer["answer"] == "granted"
    request = celery_json.loads(answer["changes"])["request"]
    return request["args"], request["kwargs"]


def row(run):
    with db.transaction() as session:
        return session.scalars(select(Run).where(Run.id == run["run"])).one()


def change(table, **values):
    db.run_in_transaction(lambda session: session.execute(update(table).values(values)))


def age(seconds):
    change(Run, published_at=Run.published_at - timedelta(seconds=seconds), fired_at=now() - timedelta(hours=1))


def sweep():
    return len(db.run_in_transaction(lambda session: resends.sweep(session, "till")))


def publish_pending():
    with db.transaction() as session:
        messages = outbox.reserve_pending(session)
        transitions.mark_queued(session, [message.reference for message in messages])
    return messages


def test_one_of_many_copies_is_granted_and_its_claim_may_be_repeated(send):
    run = send()
    copies = [[entry(run), entry(run)] for _ in range(4)]
    with ThreadPoolExecutor(len(copies)) as threads:
        answers = list(threads.map(lambda batch: ask(*batch), copies))
    assert sorted(answer for batch in answers for answer in batch) == ["granted"] + ["taken"] * 7
    assert [ask(*batch) for batch in copies] == answers


def test_a_retry_takes_the_attempt_over_even_if_earlier_claims_are_missing(send):
    run = send()
    assert ask(entry(run)) == ["granted"]
    assert [ask(entry(run, retries))[0] for retries in (2, 2, 1, 0, 3)] == ["granted", *["taken"] * 3, "granted"]


@pytest.mark.parametrize("has_started", [False, True])
def test_only_a_retry_that_still_waits_has_the_lease_of_a_backlog(send, has_started):
    """Otherwise a crash during the retry would be noticed after an hour."""
    run = send()
    first = entry(run)
    ask(first)
    if has_started:
        ask(entry(run, 1))
    report({"kind": "waiting", "run": run | {"claim": first["id"]}, "age": 0, "seconds": 0})
    assert (row(run).lease_until <= now() + external.lease()) == has_started


@pytest.mark.parametrize(
    ("steps", "state"),
    [
        ("wait cancel", "cancelled"),
        ("cancel wait", "cancelled"),
        ("wait retry cancel", "running"),
        ("retry wait cancel", "running"),
    ],
)
def test_a_cancellation_does_not_wait_for_the_countdown_of_a_retry(send, steps, state):
    run = send()
    first = entry(run)
    ask(first)
    for step in steps.split():
        if step == "wait":
            report({"kind": "waiting", "run": run | {"claim": first["id"]}, "age": 0, "seconds": 600})
        elif step == "retry":
            assert ask(entry(run, 1)) == ["granted"]
        else:
            db.run_in_transaction(lambda session: cancelling.cancel(session, db.now(session), row(run).id))
    assert row(run).state == state
    assert ask(entry(run), entry(run, 2))[1] == "cancelled"
    assert (row(run).state, row(run).reason) == ("cancelled", "by_user")


def test_a_run_that_a_worker_without_claims_has_started_accepts_only_its_retry(send):
    run = send()
    report({"kind": "started", "run": run, "age": 0})
    assert ask(entry(run)) + ask(entry(run, 1)) == ["taken", "granted"]


def test_a_claim_needs_the_signature_of_its_message(send):
    run = send()
    assert ask(entry(run | {"signature": send()["signature"]})) == ["taken"]
    assert row(run).state == RunState.QUEUED


def test_no_attempt_starts_after_its_deadline_but_a_started_one_continues(send):
    started, late = send(), send()
    ask(entry(started))
    change(Run, expires_at=now() - timedelta(seconds=1))
    assert ask(entry(late), entry(started, 1)) == ["cancelled", "granted"]


def test_a_copy_that_celery_drops_does_not_fail_the_run(send):
    run = send()
    ask(entry(run))
    report(
        {"kind": "failed", "run": run, "age": 0, "is_dropped": True, "error": {"type": "TaskExpired", "message": ""}}
    )
    assert row(run).state == RunState.RUNNING


@pytest.mark.parametrize(("own", "expected"), [(None, ["new"]), (["own"], ["own"])])
def test_a_changed_task_starts_in_its_place_with_the_present_arguments(send, own, expected):
    claim = entry(send()) | {"timelimit": [65.0, 60.0]}
    change(Task, version=Task.version + 1, args=["new"], timeout=timedelta(seconds=60))
    change(Run, args=own)
    for _ in range(2):  # the first answer may be lost
        assert changed_arguments(claim) == (expected, {})
    assert ask(claim | {"id": entry(claim["run"])["id"]}) == ["taken"]


def test_a_changed_deferred_call_keeps_the_types_of_its_other_arguments(send):
    claim = entry(send()) | {"timelimit": [20]}
    body = celery_json.dumps([[Decimal("1.50"), "old"], {}, {"callbacks": None, "errbacks": None}])
    call = json.dumps({"body": body, "headers": {"task": "till.sell", "retries": 0, "timelimit": [20, None]}})
    change(Task, version=Task.version + 1, args=["1.50", "new"], call=call, timeout=timedelta(days=1))
    assert changed_arguments(claim) == ([Decimal("1.50"), "new"], {})


@pytest.mark.parametrize(
    "changed", [{"target": "debug.echo", "queue": "default"}, {"queue": "slow"}, {"timeout": timedelta(seconds=7)}]
)
def test_an_outdated_message_is_replaced_when_the_app_returns_it(send, changed):
    claim = entry(send())
    change(Task, version=Task.version + 1, args=["new"], **{"timeout": timedelta(days=1)} | changed)
    change(Run, resends=resends.MAX_RESENDS)
    age(0)
    assert ask(claim) == ["outdated"]
    assert not publish_pending(), "the app may have stopped waiting, and execute the message"
    ask(claim | {"kind": "returned", "is_outdated": True})
    [message] = publish_pending()
    assert (message.args, message.reference.attempt, message.reference.is_copy) == (["new"], 1, "target" not in changed)
    assert row(claim["run"]).resends == resends.MAX_RESENDS
    assert ask(entry(claim["run"])) == ["outdated"], "without an answer, another old message would execute"


def test_no_claim_that_the_app_has_given_up_is_granted_later(send):
    run = send()
    first, second = entry(run), entry(run)
    ask(second)
    ask(first | {"kind": "returned"}, second | {"kind": "returned"})
    assert ask(first, second) + ask(entry(run)) == ["taken", "taken", "granted"]


def test_a_worker_that_lacks_the_queue_in_its_settings_does_not_answer(send, monkeypatch):
    started, waiting = send(), send()
    ask(entry(started))
    monkeypatch.setenv("PUNCTUAL_EXTERNAL_TARGETS", "mail.*@mail")
    settings.load.cache_clear()
    assert ask(entry(started, 1), entry(waiting)) == [None, None]


def test_a_task_that_requeues_its_message_gets_a_new_attempt(send):
    first = entry(send(max_lost=0))
    ask(first)
    error = {"type": "Reject", "message": "", "traceback": None}
    failure = {"kind": "failed", "age": 0, "duration": 1, "error": error}
    report(failure | {"run": first["run"] | {"claim": first["id"]}, "after": 1, "is_busy": True})
    change(Run, retry_at=Run.retry_at - timedelta(minutes=1))
    [message] = db.run_in_transaction(outbox.reserve_retries)
    assert message.reference.attempt == 2
    assert ask(entry(first["run"]), entry(run_signatures.sign(message.reference).encode())) == ["taken", "granted"]


@pytest.mark.parametrize("kinds", [("claim", "returned"), ("returned", "claim")])
def test_a_claim_that_the_app_has_given_up_does_not_hold_the_run(send, kinds):
    claim = entry(send())
    for kind in kinds:
        ask(claim | {"kind": kind})
    run = row(claim["run"])
    assert (run.state, run.started_at, run.attempt) == (RunState.PENDING, None, 1)


def test_a_start_without_an_answer_cancels_the_copies(send):
    run = send()
    change(Task, version=Task.version + 1)
    ask(entry(run) | {"kind": "started"})
    assert ask(entry(run | {"version": run["version"] + 1})) == ["taken"]


def test_a_second_execution_becomes_an_attempt_once(send):
    run = send()
    first, second = entry(run), entry(run)
    ask(first)
    for claim in (first, first, second, second):
        report({"kind": "succeeded", "run": run | {"claim": claim["id"]}, "age": 0, "duration": 1, "result": None})
    with db.transaction() as session:
        assert session.scalar(select(func.count()).select_from(Attempt)) == 1
    assert (row(run).state, row(run).attempt) == (RunState.SUCCEEDED, 2)


def success(claim, result=None):
    run = claim["run"] | {"claim": claim["id"]}
    return {"kind": "succeeded", "run": run, "age": 0, "duration": 0, "result": result}


def printed(claim):
    return success(claim) | {"kind": "output", "parts": [[0, 0, "\x1e0.1 stdout\x1fhello\n"]]}


@pytest.mark.slow
@pytest.mark.parametrize(("has_output", "age"), [(False, 0), (True, 0), (False, 600)], ids=["plain", "output", "late"])
def test_more_successes_in_a_message_need_no_more_statements(send, statements, has_output, age):
    counts = []
    for size in (1, 20):
        wanted = [entry(send()) for _ in range(size)]
        ask(*wanted)
        reports = []
        for number, claim in enumerate(wanted):
            reports += [printed(claim)] * has_output
            reports.append(success(claim, number) | {"age": age})
        with statements() as seen:
            app_reports.report(reports=reports, worker="celery@till", sent_at=None)
        outputs = sum("INSERT INTO output" in statement for statement in seen)
        assert outputs == size * has_output
        counts.append(len(seen) - outputs)
        assert [(row(claim["run"]).state, row(claim["run"]).result) for claim in wanted] == [
            ("succeeded", number) for number in range(size)
        ]
        assert {row(claim["run"]).finished_at == row(claim["run"]).started_at for claim in wanted} == {age > 0}
    assert counts[0] == counts[1]


def test_successes_with_and_without_an_answered_claim_share_a_message(send):
    granted, unanswered = entry(send()), entry(send())
    doubled = entry(granted["run"])
    ask(granted)
    reports = [success(claim) for claim in (granted, unanswered, doubled)]
    app_reports.report(reports=reports, worker="celery@till", sent_at=None)
    runs = [row(granted["run"]), row(unanswered["run"])]
    assert [(run.state, run.attempt) for run in runs] == [("succeeded", 2), ("succeeded", 1)]
    assert all(run.started_at for run in runs)


def test_the_sweep_leaves_out_held_runs_and_those_that_must_execute_at_most_once(send):
    lost, held, precious = send(), send(), send(max_lost=0)
    heartbeat(held)
    age(4)
    sweep()
    assert [row(run).state for run in (lost, held, precious)] == [RunState.PENDING, RunState.QUEUED, RunState.QUEUED]


def test_the_sweep_needs_current_heartbeats_of_workers_that_all_claim(send):
    send()
    age(4)
    assert sweep() == 0
    heartbeat()
    with db.transaction() as session:
        assert resends.find_sweepable(session, ["till"]) == ["till"]
    heartbeat(has_claims=False)
    assert sweep() == 0


def test_an_unconfirmed_run_that_must_execute_at_most_once_is_not_sent_again(send):
    ordinary, precious = send(), send(max_lost=0)
    change(Run, state=RunState.PENDING)
    age(60)
    assert [str(message.reference.run) for message in publish_pending()] == [ordinary["run"]]
    assert row(precious).state == RunState.QUEUED


def test_a_worker_with_an_outdated_client_gets_no_copy_of_an_unconfirmed_run(send):
    run = send()
    heartbeat(has_claims=False)
    change(Run, state=RunState.PENDING)
    age(60)
    assert publish_pending() == []
    assert row(run).state == RunState.QUEUED


def test_a_backfill_that_must_execute_at_most_once_is_sent_once(send):
    task_id = row(send(max_lost=0)).task_id
    db.run_in_transaction(lambda session: extra_runs.backfill(session, now(), task_id, [now() - timedelta(days=1)]))
    sent = []
    for _ in range(2):  # the beat dies before it marks the run as queued
        age(60)
        sent.append(len(db.run_in_transaction(outbox.reserve_pending)))
    assert sent == [1, 0]


@pytest.mark.parametrize("limit", [None, "till"])
def test_a_run_that_a_change_of_its_task_leaves_to_the_beats_is_sent_at_once(fields, postbox, limit):
    db.run_in_transaction(lambda session: session.add(Limit(name="till", concurrency=1)))
    task = make(fields, target="till.sell", schedule={"type": "interval", "every": 3600})
    change(Task, max_lost=0, limit=limit)
    make_due(task)
    if limit:
        fire(postbox.publish, [task.id])
    changes = {"limit": None} if limit else {"schedule": fields(schedule={"type": "interval", "every": 60})["schedule"]}
    db.run_in_transaction(lambda session: lifecycle.change(session, now(), task.id, changes))
    age(60)
    assert len(publish_pending()) == 1


def test_a_run_that_is_lost_again_and_again_fails_with_an_incident(send):
    run = send()
    sent = 0
    for _ in range(resends.MAX_RESENDS + 2):
        heartbeat()
        age(3600)
        sweep()
        sent += len(publish_pending())
    assert (sent, row(run).state, row(run).error["type"]) == (resends.MAX_RESENDS, RunState.FAILED, "Undeliverable")
    with db.transaction() as session:
        assert session.scalars(select(Incident.kind)).all() == ["failed"]

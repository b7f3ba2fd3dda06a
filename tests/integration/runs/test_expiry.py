"""Runs of tasks with `expires`. PostgreSQL is real, its clock is moved, and workers are simulated."""

from datetime import timedelta

import pytest
from prometheus_client import REGISTRY
from sqlalchemy import select
from support import executor
from support.firing import compute_rollups, fire, now, recorded, reread, sweep_and_return, trust_clock
from support.incident_rows import close, find_incidents, find_late_runs
from support.past_runs import add_canary_run

from app import db
from app.broker import envelopes
from app.broker.apps import run_signatures
from app.enums import Reason
from app.messages import CALLS_QUEUE
from app.models import Attempt, Limit, Target
from app.runs import attempts
from app.runs.attempts import external
from app.tasks import lifecycle
from app.tasks.actions import extra_runs
from beat.chores.repairs import Repairs
from beat.chores.rescue import Rescue
from workers.apps import app_reports

MINUTE = timedelta(minutes=1)
ERROR = {"type": "ValueError", "message": "no", "traceback": None}
RETRY = {"max_attempts": 3, "backoff": MINUTE / 6, "backoff_max": MINUTE / 6, "jitter": False}


@pytest.fixture
def slot(database):
    trust_clock()
    return now().replace(microsecond=0) + timedelta(seconds=5)


@pytest.fixture
def move_to(set_clock, slot):
    """Return a function that stops PostgreSQL's clock some seconds after the first slot."""
    return lambda seconds: set_clock(f"timestamptz '{slot + timedelta(seconds=seconds)}'")


@pytest.fixture
def make(create, slot, move_to):
    """Return a function that creates a task whose runs expire after a minute."""

    def call(every=3600, **changed):
        move_to(-1)
        schedule = {"type": "interval", "every": every, "anchor": slot.isoformat()}
        return create(**{"schedule": schedule, "starts_at": slot, "expires": MINUTE} | changed)

    return call


@pytest.fixture
def fired(make, move_to, postbox):
    """Return a function that creates such a task, and fires its first slot."""

    def call(**changed):
        task = make(**changed)
        move_to(0)
        fire(postbox.publish, [task.id])
        return task

    return call


@pytest.fixture
def end_at(move_to, postbox):
    """Return a function that runs the chore some seconds after the first slot, and returns the number of ended runs."""

    def call(seconds):
        move_to(seconds)
        return Repairs(postbox).end_expired().work

    return call


def outcomes(task):
    return [(run.state, run.reason) for run in recorded(task)]


def fail_attempt(reference):
    assert executor.claim(reference, "w@h")
    with db.transaction() as session:
        return executor.fail(session, reference, Reason.ERROR, ERROR)


def send_retry(postbox):
    assert Rescue(postbox).publish_retries().work == 1
    return postbox.sent[-1].reference


def counted():
    return REGISTRY.get_sample_value("punctual_runs_total", {"state": "skipped", "reason": "expired"}) or 0


@pytest.mark.parametrize(("seconds", "starts"), [(60, True), (60.001, False)])
def test_a_run_is_swept_and_claimed_only_until_its_deadline(fired, move_to, postbox, seconds, starts):
    fired()
    move_to(seconds)
    assert bool(sweep_and_return()) is starts
    assert executor.claim(postbox.sent[0].reference, "w@h") is starts


def test_a_run_that_never_started_is_skipped_and_reported_as_missed(fired, end_at, client, slot):
    task, unlimited, before = fired(), fired(expires=None), counted()
    assert (end_at(60), end_at(61), end_at(62)) == (0, 1, 0)
    assert (outcomes(task), outcomes(unlimited)) == ([("skipped", "expired")], [("queued", None)])
    assert counted() == before + 1
    find_late_runs()
    [incident] = find_incidents(task_id=task.id)
    assert (incident.kind, incident.occurrences, incident.cause) == ("missed", 1, "Queue default has no worker")
    [run] = client.get("/api/v1/runs?state=skipped").json["items"]
    assert (run["id"], run["reason"], run["lateness_ms"]) == (str(incident.run_id), "expired", None)
    assert run["expires_at"].startswith(f"{slot + MINUTE:%Y-%m-%dT%H:%M:%S}")
    assert client.get(f"/api/v1/runs/{run['id']}").json["attempts"] == []


def test_an_expired_run_counts_as_not_on_time(fired, end_at, client, postbox, move_to):
    move_to(-1)
    compute_rollups()
    task = fired()
    fired()
    assert executor.claim(postbox.sent[-1].reference, "w@h")
    end_at(61)
    compute_rollups()
    of_all, of_task = (client.get(f"/api/v1/stats{query}").json for query in ("", f"?task_id={task.id}"))
    assert (of_all["on_time_ratio"], of_all["runs"]["skipped"], of_task["on_time_ratio"]) == (0.5, 1, 0)


def test_runs_expire_while_they_wait_for_a_limit_or_an_earlier_run(fired, end_at, move_to, postbox):
    with db.transaction() as session:
        session.add(Limit(name="few", concurrency=1))
    limited, overlapping = fired(limit="few"), fired(every=50, overlap="queue")
    assert executor.claim(postbox.sent[-1].reference, "w@h")
    move_to(50)
    fire(postbox.publish, [overlapping.id])
    assert [recorded(task)[-1].waits_for for task in (limited, overlapping)] == ["limit", "run"]
    assert end_at(111) == 2
    assert outcomes(limited) == [("skipped", "expired")]
    assert outcomes(overlapping) == [("running", None), ("skipped", "expired")]
    assert executor.succeed(postbox.sent[-1].reference, None)


def test_the_incident_stays_open_until_a_later_run_starts(fired, end_at, move_to, postbox):
    task = fired(every=120)
    end_at(61)
    move_to(120)
    fire(postbox.publish, [task.id])
    assert close() == 0
    assert executor.claim(postbox.sent[-1].reference, "w@h")
    assert close() == 1


@pytest.mark.parametrize("is_sent", [False, True])
def test_a_run_that_expires_before_its_retry_fails_with_its_last_error(
    fired, end_at, move_to, postbox, client, is_sent
):
    task = fired(retry=RETRY, pause_after_failures=1)
    assert fail_attempt(postbox.sent[0].reference) == "retrying"
    if is_sent:
        move_to(30)
        send_retry(postbox)
    assert end_at(61) == 1
    run = client.get(f"/api/v1/runs/{recorded(task)[0].id}").json
    assert (run["state"], run["reason"], run["error"], run["attempt"]) == ("failed", "error", ERROR, 1)
    assert [(each["attempt"], each["outcome"], each["worker"]) for each in run["attempts"]] == [(1, "failed", "w@h")]
    assert {incident.kind for incident in find_incidents()} == {"failed", "paused"}


@pytest.mark.parametrize(("starts", "outcome"), [(True, ("failed", "lost")), (False, ("skipped", "expired"))])
def test_a_requeued_run_fails_at_its_deadline_only_if_it_had_started(fired, end_at, postbox, starts, outcome):
    task = fired()
    reference = postbox.sent[0].reference
    attempts.claim([reference.key], "w@h", task.id, starts=starts)
    with db.transaction() as session:
        assert attempts.requeue(session, [reference]) == 1
    assert end_at(61) == 1
    assert outcomes(task) == [outcome]


@pytest.mark.parametrize("in_bulk", [False, True])
def test_a_retry_by_a_person_has_no_deadline(fired, end_at, postbox, client, in_bulk):
    task = fired(retry=RETRY)
    fail_attempt(postbox.sent[0].reference)
    end_at(61)
    path = "bulk" if in_bulk else recorded(task)[0].id
    assert (
        client.post(f"/api/v1/runs/{path}/retry", json={"task_id": str(task.id)} if in_bulk else {}).status_code < 300
    )
    assert client.patch(f"/api/v1/tasks/{task.id}", json={"expires": 30}).status_code == 200
    assert end_at(62) == 0
    assert (outcomes(task)[0][0], recorded(task)[0].expires_at) == ("retrying", None)
    with db.transaction() as session:
        assert session.scalars(select(Attempt.outcome)).all() == ["failed"]


@pytest.mark.parametrize("is_manual", [False, True])
def test_an_expired_run_can_be_executed_after_all(make, end_at, move_to, postbox, client, is_manual):
    task = make()
    move_to(0)
    if is_manual:
        client.post(f"/api/v1/tasks/{task.id}/run")
    else:
        fire(postbox.publish, [task.id])
    assert end_at(61) == 1
    answer = client.post(f"/api/v1/runs/{recorded(task)[0].id}/retry").json
    assert (answer["state"], answer["reason"], answer["expires_at"]) == ("pending", None, None)
    assert end_at(70) == 0
    assert Repairs(postbox).publish_pending().work == 1
    assert executor.claim(postbox.sent[-1].reference, "w@h")


@pytest.mark.parametrize(("before", "after", "ended"), [(None, 30, 1), (MINUTE, 300, 0), (MINUTE, None, 0)])
def test_a_change_of_expires_applies_to_waiting_runs_but_not_to_backfills(
    fired, end_at, client, slot, before, after, ended
):
    task = fired(expires=before)
    with db.transaction() as session:
        extra_runs.backfill(session, slot, task.id, [slot - 60 * MINUTE])
    assert client.patch(f"/api/v1/tasks/{task.id}", json={"expires": after}).json["expires"] == after
    assert end_at(61) == ended
    assert outcomes(task)[0] == ("pending", None)


def test_slots_that_have_expired_when_they_are_fired_are_skipped_at_once(make, move_to, postbox):
    catchup = {"policy": "all", "window": 60 * MINUTE}
    task, unlimited = make(every=40, catchup=catchup), make(every=40, catchup=catchup, expires=None)
    move_to(125)
    fire(postbox.publish, [task.id, unlimited.id])
    assert outcomes(task) == [("skipped", "expired")] * 2 + [("queued", None)] * 2
    assert outcomes(unlimited) == [("queued", None)] * 4
    [incident] = find_incidents()
    assert (incident.kind, incident.occurrences, reread(task).run_count) == ("missed", 2, 2)


def test_a_one_time_task_that_is_resumed_after_its_deadline_does_not_run(make, move_to, client, slot):
    task = make(schedule={"type": "once", "at": slot.isoformat()})
    client.post(f"/api/v1/tasks/{task.id}/pause")
    move_to(61)
    assert client.post(f"/api/v1/tasks/{task.id}/resume").json["state"] == "completed"
    assert outcomes(task) == [("skipped", "expired")]


# Other apps


@pytest.fixture
def sold(fired, configure, postbox):
    """Return a function that fires a task of another app. It returns the task and the signed reference."""
    configure(PUNCTUAL_EXTERNAL_TARGETS="shop.*@shop")

    def call(*, is_connected, **changed):
        task = fired(target="shop.sell", timeout=2 * MINUTE, **changed)
        if is_connected:
            with db.transaction() as session:
                session.add(Target(name="shop.sell", queue="shop", signature="", documentation="", last_seen_at=now()))
        return task, run_signatures.sign(postbox.sent[-1].reference).encode()

    return call


def report(kind, reference, **more):
    app_reports.report(reports=[{"kind": kind, "run": reference, "age": 0, **more}], worker="celery@shop", sent_at=None)


def read_reports_at(move_to, seconds):
    move_to(seconds)
    add_canary_run(CALLS_QUEUE)


def test_only_other_apps_get_the_deadline_as_a_header_of_celery(sold, fired, postbox, slot):
    sold(is_connected=False)
    fired()
    headers = [envelopes.envelope(message, "beat")[1]["expires"] for message in postbox.sent]
    assert headers == [(slot + MINUTE).isoformat(), None]


@pytest.mark.parametrize(
    ("expires", "outcome"), [(MINUTE, ("skipped", "expired")), (None, ("skipped", "expired"))], ids=["run", "call"]
)
def test_a_message_that_an_app_drops_at_the_deadline_of_its_run_is_no_failure(sold, expires, outcome):
    task, reference = sold(is_connected=True, expires=expires)
    report("failed", reference, error=ERROR | {"type": "TaskExpired"})
    assert outcomes(task) == [outcome]


@pytest.mark.parametrize("expires", [None, 60 * MINUTE], ids=["removed", "extended"])
def test_a_message_that_is_dropped_at_a_former_deadline_does_not_end_its_run(sold, expires):
    task, reference = sold(is_connected=True)
    db.run_in_transaction(lambda session: lifecycle.change(session, now(), task.id, {"expires": expires}))
    report("failed", reference, error=ERROR | {"type": "TaskExpired"}, is_dropped=True)
    assert outcomes(task) == [("queued", None)]


def test_the_old_message_of_an_expired_run_does_not_fail_its_retry_by_hand(sold, end_at, move_to, slot):
    task, reference = sold(is_connected=True)
    read_reports_at(move_to, 105)
    assert end_at(105) == 1
    db.run_in_transaction(lambda session: extra_runs.backfill(session, now(), task.id, [slot]))
    report("failed", reference, error=ERROR | {"type": "TaskExpired"}, is_dropped=True)
    assert outcomes(task) == [("pending", None)]


@pytest.mark.parametrize(("is_connected", "wait"), [(True, 75), (False, 160)])
def test_a_run_of_another_app_expires_only_when_it_cannot_be_executing(sold, end_at, move_to, is_connected, wait):
    task, _ = sold(is_connected=is_connected)
    read_reports_at(move_to, wait)
    assert end_at(wait) == 0
    assert end_at(wait + 30) == 0  # its report may wait for a worker
    with db.transaction() as session:
        assert external.fail_unanswered(session) == (0, 0)
    read_reports_at(move_to, wait + 30)
    assert end_at(wait + 30) == 1
    assert outcomes(task) == [("skipped", "expired")]


def test_the_success_of_another_app_counts_even_after_its_run_was_called_expired(sold, end_at, move_to):
    task, reference = sold(is_connected=False)
    read_reports_at(move_to, 200)
    assert end_at(200) == 1
    app_reports.record_success("paid", reference=reference)
    assert outcomes(task) == [("succeeded", None)]

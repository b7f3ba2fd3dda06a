"""The reports of apps never cost more because they are late, large or about many queues."""

from types import SimpleNamespace

import pytest
from sqlalchemy import event, select, text

from app import db, errors
from app.models import Target, Task
from app.runs.apps import resends
from app.tasks import lifecycle
from punctual.celery.shared.reports import REPORT
from workers.apps import app_reports, report_inbox

HEARTBEAT = {"kind": "held", "runs": [], "dropped": [], "queues": []}
SUCCESS = {"kind": "succeeded", "run": {}, "age": 0.5}


@pytest.fixture(autouse=True)
def _known(database, configure):
    configure(PUNCTUAL_EXTERNAL_TARGETS="shop.*@shop,shop.*@mail")


@pytest.fixture
def statements():
    """The statements of this test from now on."""
    seen = []

    def note(_connection, _cursor, statement, *_):
        seen.append(statement)

    event.listen(db.engines().default, "before_cursor_execute", note)
    yield seen
    event.remove(db.engines().default, "before_cursor_execute", note)


def announcement(count, queue="mail"):
    fields = {"signature": "()", "parameters": None, "documentation": "", "queue": queue}
    return {"kind": "targets", "targets": [fields | {"name": f"shop.task{number}"} for number in range(count)]}


def stored_targets():
    with db.transaction() as session:
        return session.scalars(select(Target.name).where(Target.name.startswith("shop."))).all()


def receive(sent, acknowledged):
    """Return the messages with these queues for replies and reports. Each names its number as its worker."""
    inbox = report_inbox.ReportInbox()
    for number, (replies, reports) in enumerate(sent):
        body = [], {"reports": reports, "worker": number, "sent_at": f"2026-06-01T12:00:{number:02}+00:00"}, {}
        headers = {"task": REPORT, "id": str(number), "ignore_result": True}
        message = SimpleNamespace(decode=lambda body=body: body, headers=headers, properties={"reply_to": replies})
        inbox.put(message, lambda number=number: acknowledged.append(number))
    return [inbox.received.get() for _ in sent]


def test_only_the_newest_heartbeat_of_each_worker_is_recorded_and_all_are_acknowledged(monkeypatch):
    recorded, acknowledged = [], []
    monkeypatch.setattr(app_reports, "_record_all", lambda reports, worker, _: recorded.append((worker, len(reports))))
    sent = [
        ("one", [HEARTBEAT]),
        ("one", [SUCCESS, HEARTBEAT]),
        ("two", [HEARTBEAT]),
        ("one", [HEARTBEAT | {"dropped": [{}]}]),
        ("one", [HEARTBEAT]),
    ]
    assert report_inbox.ReportInbox().record(receive(sent, acknowledged)) == []
    assert recorded == [(3, 2), (2, 1), (4, 1)]
    assert sorted(acknowledged) == list(range(5))


def test_waiting_messages_of_a_worker_share_a_transaction_and_keep_their_ages(monkeypatch):
    recorded = []
    monkeypatch.setattr(
        app_reports, "_record_all", lambda reports, *_: recorded.append([each["age"] for each in reports])
    )
    report_inbox.ReportInbox().record(receive([("one", [SUCCESS])] * 3, []))
    assert recorded == [[2.5, 1.5, 0.5]]


def test_a_message_that_cannot_be_recorded_does_not_cost_the_others_of_its_worker(monkeypatch):
    recorded, acknowledged = [], []
    monkeypatch.setattr(
        app_reports, "_record_all", lambda reports, *_: recorded.extend([each["result"] for each in reports])
    )
    sent = [("one", [SUCCESS | {"result": 1}]), ("one", [SUCCESS]), ("one", [SUCCESS | {"result": 3}])]
    report_inbox.ReportInbox().record(receive(sent, acknowledged))
    assert (recorded, acknowledged) == ([1, 3], [0, 1, 2])


def test_a_blocked_report_holds_up_only_the_later_ones_of_its_worker(monkeypatch):
    locked, acknowledged = {0, 1}, []

    def record(_reports, worker, _sent_at):
        if worker in locked:
            raise errors.Unavailable

    monkeypatch.setattr(app_reports, "_record_all", record)
    inbox = report_inbox.ReportInbox()
    waiting = inbox.record(receive([("one", [SUCCESS]), ("one", [SUCCESS]), ("two", [HEARTBEAT])], acknowledged))
    assert acknowledged == [2]
    locked.clear()
    assert inbox.record(waiting) == []
    assert acknowledged == [2, 0, 1]


@pytest.fixture
def most_targets(monkeypatch):
    """Let a transaction exceed its time limit if it stores more targets than the returned list says."""
    most, store = [], app_reports._store_targets

    def store_few(session, targets, consumed):
        if len(targets) > most[0]:
            raise errors.TimedOut
        return store(session, targets, consumed)

    monkeypatch.setattr(app_reports, "TOO_SLOW", 0)
    monkeypatch.setattr(app_reports, "_store_targets", store_few)
    return most


def test_a_message_that_is_too_slow_is_recorded_in_parts(most_targets, caplog):
    most_targets.append(20)
    answer = app_reports.report(reports=[HEARTBEAT, announcement(80)], worker="celery@shop", sent_at=None)
    assert len(stored_targets()) == 80
    assert answer["stop"] == []
    assert "took too long, dividing them" in caplog.text


def test_an_announcement_that_is_too_slow_even_in_parts_does_not_block_other_reports(most_targets):
    most_targets.append(0)
    answer = app_reports.report(reports=[announcement(2), HEARTBEAT], worker="celery@shop", sent_at=None)
    assert (stored_targets(), answer["claims"]) == ([], True)


def test_one_statement_moves_the_tasks_of_all_targets_to_their_new_queue(fields, statements):
    with db.transaction() as session:
        items = [fields(target=f"shop.task{number}", queue="shop") for number in range(5)]
        lifecycle.create_many(session, db.now(session), items)
    app_reports.report(reports=[announcement(80)], worker="celery@shop", sent_at=None)
    assert sum(statement.startswith("UPDATE tasks") for statement in statements) == 1
    with db.transaction() as session:
        assert set(session.scalars(select(Task.queue).where(Task.target.startswith("shop.")))) == {"mail"}


@pytest.mark.parametrize("find", [resends.find_sweepable, resends.find_overdue])
def test_thirty_idle_queues_take_one_statement(statements, find):
    with db.transaction() as session:
        session.execute(text("SELECT 1"))
        statements.clear()
        assert find(session, [f"queue{number}" for number in range(30)]) == []
    assert len(statements) == 1

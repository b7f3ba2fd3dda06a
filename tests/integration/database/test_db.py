"""Transactions: their time limit, and failures of the server."""

import fcntl
import os
import socket
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime
from types import SimpleNamespace
from uuid import uuid4

import psycopg
import pytest
from pydantic import SecretStr
from sqlalchemy import delete, event, text
from sqlalchemy.exc import DataError, InternalError
from support import executor

from app import db, errors
from app.db import engine, guard, pools, replica
from app.messages import RunReference
from app.models import AuditEntry

pytestmark = [pytest.mark.usefixtures("database"), pytest.mark.real_timeouts]


@pytest.fixture
def new_engines():
    db.engines().dispose()
    db.engines.cache_clear()
    yield
    db.engines().dispose()
    db.engines.cache_clear()


@pytest.fixture
def short_transactions(new_engines, monkeypatch):
    """Use a new engine whose transactions may take half a second."""
    monkeypatch.setattr(guard, "TIMEOUT_SECONDS", 0.5)


def test_a_transaction_that_exceeds_its_time_limit_is_ended_and_the_next_one_succeeds(short_transactions, monkeypatch):
    with pytest.raises(errors.Unavailable), db.transaction() as session:
        # without the time limit of a statement, only that of the transaction can end it
        session.execute(text("SET LOCAL statement_timeout = 0; SELECT pg_sleep(30)"))
    monkeypatch.undo()  # on a busy machine, even a ping may take half a second
    db.ping()


def test_a_transaction_within_its_time_limit_is_not_affected(short_transactions, monkeypatch):
    now = time.monotonic()
    monkeypatch.setattr(guard, "time", SimpleNamespace(monotonic=lambda: now, sleep=time.sleep))
    with db.transaction() as session:
        session.connection()
        now += 0.2
        session.execute(text("SELECT pg_sleep(0.2)"))
    now += 0.8  # longer than the time limit, but the transaction has already ended
    time.sleep(0.8)
    db.ping()


def test_transactions_of_a_forked_process_have_a_time_limit_too(new_engines):
    db.ping()
    child = os.fork()
    if not child:
        guard.TIMEOUT_SECONDS = 0.5
        db.discard_connections()
        code = 1
        try:
            with db.transaction() as session:
                session.execute(text("SELECT pg_sleep(4)"))
        except errors.Unavailable:
            code = 0
        os._exit(code)
    assert os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]) == 0
    db.ping()


@pytest.mark.parametrize("open_session", [db.transaction, db.statement, db.lookups])
def test_a_connection_that_is_in_use_while_the_pools_are_dropped_is_closed_afterwards(open_session):
    with open_session() as session:
        old = session.connection().connection.driver_connection
        db.engines().dispose()
        assert session.scalar(text("SELECT 1")) == 1
    with open_session() as session:
        new = session.connection().connection.driver_connection
    assert (old.closed, new.closed) == (True, False)


def test_a_pause_of_the_process_during_a_transaction_counts_as_an_outage():
    """So a worker repeats the statement, instead of giving up a result."""

    def pause():
        with engine.driver_connection(db.engines().lookups) as connection, connection.transaction():
            connection.execute("SET LOCAL idle_in_transaction_session_timeout = 50")
            time.sleep(0.2)
            connection.execute("SELECT 1")

    with pytest.raises(errors.Unavailable):
        pause()


def test_preparing_a_fork_tests_the_connection_and_closes_it(new_engines):
    db.prepare_fork()
    pool = db.engines().default.pool
    assert (pool.checkedin(), pool.checkedout()) == (0, 0)
    db.ping()


def test_claiming_or_recording_reports_that_postgresql_is_unavailable(monkeypatch):
    """Otherwise the worker would acknowledge the message and lose the run or its result."""
    nowhere = db.make_engine(SecretStr("postgresql+psycopg://nobody@127.0.0.1:1/nothing"))
    monkeypatch.setattr(engine, "engines", lambda: engine.Engines(nowhere, nowhere, nowhere, nowhere))
    reference = RunReference(task=uuid4(), run=uuid4(), slot=datetime(2026, 6, 1, tzinfo=UTC), attempt=1)
    for step in (lambda: executor.claim(reference, "w@h"), lambda: executor.succeed(reference, None), db.ping):
        with pytest.raises(errors.Unavailable):
            step()


@pytest.fixture
def failed_over(new_engines):
    """Make the server of all pooled connections read-only, as after a failover that kept the connections."""

    def call():
        pooled = [pool.connect() for pool in (db.engines().default, db.engines().lookups) for _ in range(3)]
        for connection in pooled:
            connection.exec_driver_sql("SET default_transaction_read_only = on")
            connection.commit()
        for connection in pooled:
            connection.close()

    return call


def register(create):
    return create()


def copy(create):
    with db.transaction() as session:
        now = db.now(session)
        row = {"at": now, "actor": "a", "actor_name": "a", "via": "api", "action": "run", "subject": "task"}
        db.copy_rows(session, AuditEntry.__table__, [row | {"subject_id": "1", "subject_name": "t"}])


def execute_directly(create):
    db.DriverStatement(delete(AuditEntry).returning(AuditEntry.id))({})


def execute_in_session(create):
    with db.lookups() as session:
        db.DriverStatement(delete(AuditEntry))({}, session)


def ping(create):
    db.ping()


@pytest.mark.parametrize("change", [register, copy, execute_directly, execute_in_session, ping])
def test_a_server_that_became_read_only_counts_as_unavailable_once_and_is_replaced(failed_over, create, change):
    failed_over()
    with pytest.raises(errors.Unavailable):
        change(create)
    for _ in range(3):
        change(create)


def through_sqlalchemy(session, statement, **parameters):
    return session.execute(statement, parameters)


def through_driver(session, statement, **parameters):
    return db.DriverStatement(statement)(parameters, session)


@pytest.mark.parametrize("execute", [through_sqlalchemy, through_driver])
class TestErrorsInASession:
    def test_a_write_in_a_read_only_transaction_is_an_error_and_not_a_failover(self, execute):
        with pytest.raises(InternalError), replica.on_primary() as session:
            execute(session, delete(AuditEntry))

    @pytest.mark.parametrize(
        ("statement", "error"),
        [
            ("SELECT pg_terminate_backend(pg_backend_pid()), pg_sleep(30)", errors.Unavailable),
            ("SELECT pg_cancel_backend(pg_backend_pid()), pg_sleep(30)", errors.TimedOut),
            ("SELECT 1 / 0", DataError),
        ],
    )
    def test_an_error_rolls_back_and_names_no_parameter(self, execute, create, statement, error):
        create()

        def fail():
            with db.lookups() as session:
                execute(session, text("UPDATE tasks SET note = 'changed'"))
                execute(session, text(f"{statement}, CAST(:password AS text)"), password="hunter2" * 2)

        with pytest.raises(error) as raised:
            fail()
        assert type(raised.value) is error
        assert "hunter2" not in f"{raised.value} {raised.value.__cause__}"
        with db.lookups() as session:
            assert list(execute(session, text("SELECT note FROM tasks"))) == [(None,)]


def test_a_connection_keeps_no_large_result_in_memory():
    numbers = db.DriverStatement(text("SELECT generate_series(1, :count)"))
    with db.lookups() as session:
        cursors = session.connection().connection.driver_connection.cursors
        for count in (1, 1_000, 0, 2, 1_000):
            assert len(numbers({"count": count}, session)) == count
        assert all(cursor.rowcount < 1_000 for cursor in cursors.values())


def test_after_a_failover_a_request_gets_503_and_its_repetition_succeeds(failed_over, client):
    body = {"target": "debug.echo", "schedule": {"type": "interval", "every": 3600}}
    failed_over()
    answer = client.post("/api/v1/tasks", json=body)
    assert (answer.status_code, answer.json["code"]) == (503, "unavailable")
    assert answer.headers["Retry-After"]
    assert client.post("/api/v1/tasks", json=body).status_code == 201


@pytest.mark.parametrize(
    ("begin", "message"), [(db.transaction, "may have been made"), (replica.on_primary, "Nothing was changed")]
)
def test_if_the_answer_to_a_commit_is_lost_the_error_does_not_claim_that_nothing_was_changed(
    database, monkeypatch, begin, message
):
    def commit(connection):
        connection.commit()
        raise psycopg.OperationalError("server closed the connection unexpectedly")

    monkeypatch.setattr(db.engines().default.dialect, "do_commit", commit)
    with pytest.raises(errors.Unavailable, match=message), begin() as session:
        session.execute(text("SELECT 1"))


def test_a_cancelled_commit_may_have_been_made_and_leaves_a_usable_pool(database, monkeypatch):
    def commit(connection):
        connection.execute("SELECT pg_cancel_backend(pg_backend_pid()), pg_sleep(30)")

    with monkeypatch.context() as patch:
        patch.setattr(db.engines().default.dialect, "do_commit", commit)
        with pytest.raises(errors.TimedOut, match="may have been made"), db.transaction() as session:
            session.execute(text("SELECT 1"))
    with db.transaction() as session:
        assert session.scalar(text("SELECT 1")) == 1


def test_a_transaction_can_have_a_longer_time_limit(short_transactions):
    with db.transaction() as session:
        db.set_time_limit(session, db.BULK_LIMIT)
        session.execute(text("SELECT pg_sleep(1.2)"))
    with pytest.raises(errors.Unavailable), db.transaction() as session:
        session.execute(text("SELECT pg_sleep(1.2)"))


@pytest.mark.parametrize("sleeps", [(30,), 60 * (0.1,)], ids=["one statement", "many"])
def test_a_transaction_that_exceeds_its_own_limit_reports_the_limit_and_not_the_database(short_transactions, sleeps):
    def sleep(session):
        db.set_time_limit(session, db.TimeLimit(seconds=0.2, advice="Send fewer tasks at once."))
        for seconds in sleeps:
            session.execute(text("SELECT pg_sleep(:seconds)"), {"seconds": seconds})

    with pytest.raises(errors.TimedOut, match=r"longer than 0\.2 s .* Send fewer tasks"):
        db.run_in_transaction(sleep)


def test_bulk_requests_may_take_longer_than_other_requests(short_transactions, client):
    is_held = threading.Event()

    def hold_up(session):
        db.set_time_limit(session, db.BULK_LIMIT)
        session.execute(text("LOCK TABLE tasks IN SHARE MODE"))
        is_held.set()
        time.sleep(1.5)

    items = [{"target": "debug.echo", "schedule": {"type": "interval", "every": 3600}} for _ in range(3)]
    with ThreadPoolExecutor(1) as pool:
        request = pool.submit(db.run_in_transaction, hold_up)
        assert is_held.wait(30)
        answer = client.post("/api/v1/tasks/bulk", json={"items": items})
        assert answer.status_code == 201, answer.json
        request.result()


def test_a_spare_connection_is_closed_after_a_while_and_one_in_use_is_not(monkeypatch, eventually):
    pid = text("SELECT pg_backend_pid()")
    is_open = text("SELECT count(*) FROM pg_stat_activity WHERE pid = :pid")
    with db.statement() as used:
        used_pid = used.scalar(pid)
        with db.statement() as spare:
            spare_pid = spare.scalar(pid)
        db.set_time_limit(used, db.BULK_LIMIT)
        monkeypatch.setattr(pools, "IDLE_TIMEOUT", 0)
        eventually(lambda: not used.scalar(is_open, {"pid": spare_pid}))
        assert used.scalar(pid) == used_pid
    for _ in range(3):
        db.ping()


def test_the_guard_spares_a_socket_that_has_the_descriptor_of_a_failed_connection(database, eventually):
    pool = db.make_engine(SecretStr(database))
    seen = {}

    def fail(connection, record):
        seen.update(descriptor=connection.fileno(), watched=record.info[guard.WatchedConnection])
        raise psycopg.OperationalError("server closed the connection unexpectedly")

    event.listen(pool, "connect", fail)
    sender, receiver = socket.socketpair()
    with pytest.raises(psycopg.OperationalError):
        pool.raw_connection()
    with sender, receiver, socket.socket(fileno=fcntl.fcntl(sender, fcntl.F_DUPFD, seen["descriptor"])) as successor:
        seen["watched"].deadline = 0
        eventually(lambda: seen["watched"].is_over)
        with pytest.raises(psycopg.OperationalError):
            pool.raw_connection()  # waits until the guard has finished its check
        successor.sendall(b"open")
        assert receiver.recv(4) == b"open"

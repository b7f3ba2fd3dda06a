"""Reports from the processes of a connected worker."""

import errno
import json
import logging
import os
import threading
import time
from types import SimpleNamespace
from unittest.mock import Mock
from uuid import uuid4

import pytest
from celery import Celery
from celery.exceptions import Ignore, Reject, SoftTimeLimitExceeded
from kombu.utils.limits import TokenBucket
from support.relays import relay  # noqa: F401 - a fixture

from punctual.celery.execution import executions
from punctual.celery.execution.capture import OutputHandler
from punctual.celery.shared.reports import HEADER
from punctual.celery.worker.beside import worker_state
from punctual.celery.worker.beside.sender import Sender
from punctual.celery.worker.reporter import Reporter


@pytest.fixture
def task():
    """A task of a connected app, with the id of a run."""
    app = Celery("shop", set_as_current=False)

    @app.task(name="shop.sell", shared=False)  # otherwise each app of this process would get it
    def sell():
        pass

    run = str(uuid4())
    sell.push_request(
        id=run, punctual={"run": run, "task": str(uuid4()), "slot": "2026-12-24T09:00:00+00:00", "attempt": 1}
    )
    return sell


@pytest.fixture
def reporter(task, relay):
    reporter = Reporter(task.app)
    reporter.executions.capturing_process = os.getpid()  # so that it leaves the output of the tests alone
    reporter.executions.open(relay.channels, os.getpid())
    reporter.helper = SimpleNamespace(revive=lambda _state: False)
    reporter.inbox = relay.channels.reports.inbox
    reporter.inbox.setblocking(False)
    yield reporter
    reporter.executions.ended(task.request.id, task, None, None)  # otherwise later tests would have a current run


def read(reporter):
    return json.loads(reporter.inbox.recv(1_000_000))


def test_a_replacement_may_start_before_the_replaced_task_has_ended(reporter, task):
    request = task.request_stack.top

    def execute(state, is_replaced, started, may_end):
        task.request_stack.push(request)
        reporter.executions.started(task)
        if is_replaced:
            reporter.executions.published({"id": request.id})
        started.set()
        may_end.wait(5)
        reporter.executions.ended(request.id, task, state, None)

    first_started, second_started, first_ended = (threading.Event() for _ in range(3))
    first = threading.Thread(target=execute, args=["IGNORED", True, first_started, second_started])
    second = threading.Thread(target=execute, args=["SUCCESS", False, second_started, first_ended])
    first.start()
    first_started.wait(5)
    second.start()
    first.join()
    first_ended.set()
    second.join()
    assert [read(reporter)["kind"] for _ in range(4)] == ["started", "started", "waiting", "succeeded"]


def test_a_call_that_inherits_the_headers_of_a_run_is_no_message_of_that_run(reporter, task):
    """Otherwise its worker would drop it as a copy."""
    reporter.executions.started(task)
    headers = {"id": str(uuid4()), "task": "shop.count", "tenant": "a", HEADER: task.request.punctual}
    reporter.executions.published(headers, ((), {}, {}))
    assert headers.keys() == {"id", "task", "tenant"}


def test_a_claimed_task_that_requeues_its_message_asks_for_a_new_attempt(reporter, task):
    task.acks_late = True
    task.request.punctual["claim"] = str(uuid4())
    reporter.executions.started(task)
    reporter.executions.ended(task.request.id, task, "REJECTED", Reject(requeue=True))
    _, report = read(reporter), read(reporter)
    assert (report["kind"], report["after"], report["is_busy"]) == ("failed", 1, True)


class Unprintable(Exception):
    def __repr__(self):
        raise RuntimeError("no")

    __str__ = __repr__


@pytest.mark.parametrize(
    ("value", "result"),
    [({"a": [1]}, {"a": [1]}), ({(2026, 1): 5}, {"[2026, 1]": 5}), ([{1}], [[1]])],
)
def test_a_task_that_returns_anything_has_succeeded(reporter, task, value, result):
    reporter.executions.started(task)
    reporter.executions.ended(task.request.id, task, "SUCCESS", value)
    assert [read(reporter)["kind"], read(reporter)["result"]] == ["started", result]


def test_values_that_cannot_be_printed_do_not_prevent_a_report(reporter, task):
    for state, kind in (("SUCCESS", "succeeded"), ("FAILURE", "failed")):
        reporter.executions.started(task)
        reporter.executions.ended(task.request.id, task, state, Unprintable())
        assert [read(reporter)["kind"], read(reporter)["kind"]] == ["started", kind]


@pytest.mark.parametrize("character", ["a", "\N{BOMB}", "\0", '"', "\ud800"])
def test_a_report_with_any_long_text_fits_into_a_datagram(reporter, task, character):
    text = 30_000 * character
    reporter.executions.started(task)
    assert read(reporter)["kind"] == "started"
    reporter.executions.printed("stdout", f"{text[:10_000]}\n")
    assert read(reporter)["text"] + read(reporter)["text"] == f"{text[:10_000]}\n"
    reporter.executions.ended(task.request.id, task, "FAILURE", ValueError(text))
    assert read(reporter)["error"]["message"]
    reporter.executions.started(task)
    assert read(reporter)["kind"] == "started"
    reporter.executions.ended(task.request.id, task, "SUCCESS", text)
    assert read(reporter)["kind"] == "succeeded"


def test_a_task_waits_for_a_socket_that_raises_when_it_is_full(reporter, task):
    """As on macOS."""
    reporter.executions.started(task)
    reporter.executions.outbox = Mock(send=Mock(side_effect=[OSError(errno.ENOBUFS, "full"), None]))
    reporter.executions.printed("stdout", "a line\n")
    first, second = reporter.executions.outbox.send.call_args_list
    assert first == second


def test_the_key_of_the_app_is_masked_in_output_and_errors(reporter, task, monkeypatch):
    key = "0123456789abcdefghijklmnopqrstuv"
    monkeypatch.setenv("PUNCTUAL_KEY", key)
    reporter.executions.started(task)
    read(reporter)
    reporter.executions.printed("stdout", f"key {key[:9]}")
    reporter.executions.printed("stdout", f"{key[9:]}\n")
    assert read(reporter)["text"] == "key ***\n"
    reporter.executions.keep_error(task.request.id, ValueError(key))
    reporter.executions.ended(task.request.id, task, "FAILURE", ValueError(key))
    error = read(reporter)["error"]
    assert (error["message"], error["traceback"]) == ("***", "ValueError: ***\n")


def test_a_task_may_print_after_its_worker_has_stopped_reading(reporter, task):
    reporter.executions.started(task)
    reporter.inbox.close()
    reporter.executions.printed("stdout", "a line\n")
    assert reporter.executions.send("printed", {}) is None


def test_a_task_gets_the_error_of_its_own_alarm_while_it_prints(reporter, task):
    reporter.executions.started(task)
    reporter.executions.outbox = Mock(send=Mock(side_effect=TimeoutError))
    with pytest.raises(TimeoutError):
        reporter.executions.printed("stdout", "a line\n")


def test_the_callbacks_report_a_run_that_cannot_be_followed(reporter, task):
    callbacks = task.request.callbacks = [{"task": "punctual.record_success"}]
    task.request.punctual["timezone"] = "Mars/Olympus"
    with pytest.raises(KeyError):
        reporter.executions.started(task)
    assert task.request.callbacks == callbacks


def test_a_worker_without_any_answer_names_its_key_prefix_once(caplog):
    app = Celery(broker="memory://", set_as_current=False, broker_transport_options={"global_keyprefix": "shop:"})
    sender = Sender(app, "w", cancel=print, state=worker_state.WorkerState())
    sender.warn_at = 0.0
    sender._step()
    sender._step()
    sender._disconnect()
    assert caplog.text.count("set PUNCTUAL_BROKER_KEY_PREFIX=shop:") == 1


def log(reporter, message, argument):
    logger = logging.RootLogger(logging.INFO)
    logger.addHandler(OutputHandler(reporter.executions.printed))
    logger.info(message, argument)


def test_a_task_may_log_a_message_with_wrong_arguments(reporter, task, capsys):
    reporter.executions.started(task)
    log(reporter, "%d orders", "three")
    log(reporter, "%d orders", 3)
    assert "Logging error" in capsys.readouterr().err
    assert [read(reporter).get("text") for _ in range(2)] == [None, "3 orders\n"]


def test_a_time_limit_interrupts_a_task_that_logs(reporter, task):
    class Slow:
        def __str__(self):
            raise SoftTimeLimitExceeded

    reporter.executions.started(task)
    with pytest.raises(SoftTimeLimitExceeded):
        log(reporter, "%s", Slow())


def test_a_line_that_a_thread_prints_while_the_run_ends_does_not_replace_earlier_output(reporter, relay, task):
    for kind in ("received", "started", "printed", "succeeded", "printed", "closed"):
        reporter.executions.send(kind, reference_of(task), process=1, seconds=0.1, stream="stdout", text="a line")
    relay.finish()
    assert [report["kind"] for report in relay.sender.waiting] == ["started", "output", "succeeded"]
    assert relay.sender.outputs == {}


@pytest.mark.parametrize(
    ("unread", "sent"),
    [([], ["failed"]), (["started"], ["failed"]), (["started", "succeeded"], ["succeeded"])],
    ids=["claimed", "started", "ended"],
)
def test_a_stopping_worker_ends_each_claimed_run_once(reporter, relay, task, unread, sent):
    reference = relay.claimer.granted["claim"] = reference_of(task)
    for kind in ("received", *unread, "closed"):
        reporter.executions.send(kind, reference | {"claim": "claim", "is_granted": True}, process=None)
    relay.finish()
    assert [report["kind"] for report in relay.sender.waiting] == sent


def reference_of(task):
    return task.request.punctual | {"message": task.request.id}


class Waiting:
    """A message that Celery has received."""

    def __init__(self, task):
        self.id, self.request_dict = task.request.id, {HEADER: task.request.punctual}


def consumer_of(task, limit=1, **buckets):
    task.app.amqp.queues.select(["shop"])
    return SimpleNamespace(app=task.app, pool=SimpleNamespace(num_processes=0, limit=limit), task_buckets=buckets)


def held(relay):
    relay._read_waiting()
    return list(relay.state.held_references().values())


def test_heartbeats_include_the_runs_that_wait_for_a_rate_limit(reporter, relay, task):
    """Otherwise Punctual would send them again."""
    bucket = TokenBucket(1)
    bucket.add((Waiting(task), 1))
    reporter.executions.send("received", reference_of(task))
    reporter.pass_state(consumer_of(task, sell=bucket, count=None))
    assert held(relay) == [reference_of(task)]
    reporter.pass_state(consumer_of(task))
    assert held(relay) == []


@pytest.mark.parametrize("end", ["succeeded", "waiting"])
def test_heartbeats_follow_an_execution_while_the_main_process_is_blocked(reporter, relay, task, end):
    for kind in ("received", "started"):
        reporter.executions.send(kind, reference_of(task), process=1)
    reporter.executions.send("received", reference_of(task) | {"attempt": 0})  # a late copy with the same id
    assert held(relay) == [reference_of(task)]
    reporter.executions.send(end, reference_of(task), process=1)
    assert held(relay) == []


@pytest.mark.parametrize("limit", [100, 0], ids=["gevent", "autoscale"])
def test_an_idle_pool_without_processes_has_room_until_it_is_blocked(reporter, relay, task, limit):
    reporter.pass_state(consumer_of(task, limit))
    relay._read_waiting()
    relay.state.latest["at"] += 600  # however slow the machine is
    assert relay.state.queues_with_room() == ["shop"]
    relay.state.latest["at"] -= 600 + worker_state.BLOCKED_AFTER
    assert relay.state.queues_with_room() == []


def test_a_task_waits_only_once_for_a_helper_that_does_not_read(reporter, task, monkeypatch):
    monkeypatch.setattr(executions, "FULL_SOCKET_TIMEOUT", 0)
    reporter.executions.started(task)
    started_at = time.monotonic()
    reporter.executions.printed("stdout", 3_000 * "a line\n")
    assert reporter.executions.is_stalled
    assert time.monotonic() - started_at < 60  # otherwise each line would wait for a second


@pytest.mark.parametrize(
    ("stored", "error"),
    [
        ([], None),
        ([("FAILURE", None), ("SUCCESS", 1)], None),
        ([("FAILURE", None)], ("TaskFailed", "The task stored the state FAILURE.")),
        ([("FAILURE", {"code": 3})], ("TaskFailed", "{'code': 3}")),
        ([("FAILURE", {"exc_type": "JobError", "exc_message": ["no tea"]})], ("JobError", "no tea")),
        ([("FAILURE", ValueError("no tea"))], ("ValueError", "no tea")),
    ],
)
def test_a_task_that_raises_ignore_has_failed_if_it_stored_failure(reporter, task, stored, error):
    reporter.executions.started(task)
    task.update_state("another call", "FAILURE")
    for state, meta in stored:
        task.update_state(state=state, meta=meta)
    reporter.executions.ended(task.request.id, task, "IGNORED", Ignore())
    _, report = read(reporter), read(reporter)
    assert report["kind"] == ("failed" if error else "succeeded")
    assert not error or (report["error"]["type"], report["error"]["message"]) == error

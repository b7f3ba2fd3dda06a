"""Captured output of runs, with a real event loop process and a real PostgreSQL."""

import asyncio
import concurrent.futures
import io
import logging
import multiprocessing
import os
import re
import signal
import sys
import threading
import time
from datetime import UTC, datetime
from http import HTTPStatus
from http.server import BaseHTTPRequestHandler, HTTPServer
from uuid import UUID, uuid4

import pytest
from billiard import process
from sqlalchemy import update
from support import scripted
from support.event_loops import ended, loops, read, start  # noqa: F401 - fixtures
from support.past_runs import add, past_run
from support.stores import poll

from app import db, models, queries
from app.broker.celery_app import celery_app
from app.messages import RunReference
from app.telemetry import logs
from punctual.client import Client
from punctual.execution.log_copy import LEFT_OUT
from workers.attempt import output, output_memory
from workers.targets import http

pytestmark = pytest.mark.usefixtures("database")
LINES = 20


@pytest.fixture(autouse=True)
def info_level(caplog):
    """Let pytest's handlers accept INFO, because a forked process treats them as the handlers of a project."""
    caplog.set_level(logging.INFO)


@celery_app.task(name="test.chatty")
async def chatty(name, seconds=0.0):
    """Print from the coroutine, a subtask, a thread and a shared executor, and log."""
    for number in range(LINES):
        print(name, number)
        await asyncio.sleep(0)
    await asyncio.create_task(_say(name, "subtask"))
    await asyncio.to_thread(print, name, "to_thread")
    await asyncio.wrap_future(SHARED.submit(print, name, "executor"))
    thread = threading.Thread(target=print, args=(name, "thread"))
    thread.start()
    thread.join()
    logging.getLogger("mine").info("%s logged", name)
    await asyncio.sleep(seconds)
    print(name, "end", end="", file=sys.stderr)


async def _say(*words):
    print(*words)


SHARED = concurrent.futures.ThreadPoolExecutor(2)


def said(run_id, attempt=None):
    with db.transaction() as session:
        return queries.output(session, read(run_id), attempt)


def expected(name):
    words = [*range(LINES), "subtask", "to_thread", "executor", "thread", "logged", "end"]
    return [f"{name} {word}" for word in words]


@pytest.mark.slow
def test_lines_of_five_hundred_concurrent_runs_do_not_mix_and_stay_in_order(start):
    names = [f"run-{number}" for number in range(500)]
    ids = start(*[{"name": name} for name in names], target="test.chatty")
    ended(ids, within=60)
    for name, run_id in zip(names, ids, strict=True):
        assert [line.text for line in said(run_id).lines] == expected(name)


def reference():
    return RunReference(task=uuid4(), run=uuid4(), slot=datetime.now(UTC), attempt=1)


@pytest.fixture
def in_pool_process():
    """Executes a function as a run in a forked process that captures output as a pool process does. Return the
    process's exit code."""

    def call(run, function, at_import=lambda: None):
        def execute():
            db.discard_connections()
            at_import()
            logs.configure()
            output.install(is_pool_process=True)
            with output.Output(run):
                function()
            output.save()

        process = multiprocessing.get_context("fork").Process(target=execute)
        process.start()
        process.join(30)
        return process.exitcode

    return call


def stored(run):
    """The stored output of a run that has no row."""
    row = models.Run(id=run.run, scheduled_for=run.slot, attempt=1, attempt_started_at=run.slot, target="x")
    with db.transaction() as session:
        return queries.output(session, row)


def test_all_ways_to_print_and_log_are_captured_with_their_stream_and_time(in_pool_process):
    def target():
        print("printed")
        handler = logging.StreamHandler(sys.stderr)
        logging.getLogger("own").addHandler(handler)
        logging.getLogger("own").warning("low on %s", "ink")
        logging.getLogger("own").debug("too much")
        time.sleep(0.2)
        try:
            1 / 0  # noqa: B018
        except ZeroDivisionError:
            logging.getLogger("mine").exception("cannot divide")
        sys.stdout.writelines(["no", " end"])

    run = reference()
    assert in_pool_process(run, target) == 0
    lines = stored(run).lines
    assert [(line.stream, line.text) for line in lines[:3]] == [
        ("stdout", "printed"),
        ("stderr", "low on ink"),
        ("warning", "low on ink"),
    ]
    assert {line.stream for line in lines[3:-1]} == {"error"}
    assert [lines[3].text, lines[-2].text] == ["cannot divide", "ZeroDivisionError: division by zero"]
    assert (lines[-1].stream, lines[-1].text) == ("stdout", "no end")
    assert 0.15 < (lines[3].at - lines[0].at).total_seconds() < 10


@pytest.mark.parametrize("level", ["INFO", "WARNING", "ERROR"])
def test_the_output_hides_the_values_that_a_handler_of_the_project_hides(in_pool_process, level):
    class Masking(logging.Formatter):
        def format(self, record):
            return super().format(record).replace("4111", "***")

    def target():
        handler = logging.StreamHandler(io.StringIO())
        handler.setLevel(level)
        handler.setFormatter(Masking())
        handler.addFilter(lambda record: record.name != "wire")
        logging.getLogger().addHandler(handler)
        logging.getLogger("shop").info("paid")
        logging.getLogger("wire").error("body")
        logging.getLogger("shop").error("card %d", 4111)

    run = reference()
    assert in_pool_process(run, target) == 0
    assert [line.text for line in stored(run).lines] == ["paid", LEFT_OUT.strip(), "card ***"]


LIBRARY_RECORDS = [
    ("botocore.credentials", logging.INFO, "found credentials"),
    ("azure.core.pipeline.policies.http_logging_policy", logging.INFO, "GET /TOKEN"),
    ("httpx", logging.INFO, "POST /TOKEN"),
    ("urllib3.connectionpool", logging.INFO, "new connection"),
    ("urllib3.connectionpool", logging.WARNING, "Retrying /TOKEN"),
    ("urllib3.connectionpool", logging.WARNING, "pool is full"),
]


def log_as_libraries():
    for name, level, text in LIBRARY_RECORDS:
        logging.getLogger(name).log(level, text)


@pytest.mark.parametrize("is_at_import", [True, False])
def test_the_level_that_a_project_sets_for_a_library_wins(in_pool_process, is_at_import):
    def set_levels():
        for name in ("botocore", "azure", "httpx", "urllib3"):
            logging.getLogger(name).setLevel(logging.INFO)

    run = reference()
    if is_at_import:
        assert in_pool_process(run, log_as_libraries, set_levels) == 0
    else:
        assert in_pool_process(run, lambda: (set_levels(), log_as_libraries())) == 0
    assert [line.text for line in stored(run).lines] == [text for _, _, text in LIBRARY_RECORDS]


def test_the_urls_of_libraries_reach_neither_the_output_nor_the_workers_log(in_pool_process, capfd):
    run = reference()
    assert in_pool_process(run, log_as_libraries) == 0
    assert [line.text for line in stored(run).lines] == ["pool is full"]
    log = capfd.readouterr().out
    assert "pool is full" in log
    assert "TOKEN" not in log


@pytest.mark.parametrize("force", [True, False])
def test_a_target_that_prints_its_log_stores_no_urls_of_libraries(in_pool_process, force):
    def target():
        logging.basicConfig(level="INFO", force=force)
        log_as_libraries()

    run = reference()
    assert in_pool_process(run, target) == 0
    assert "pool is full" in stored(run).text()[0]
    assert "TOKEN" not in stored(run).text()[0]


def test_a_projects_level_for_celery_does_not_log_the_results_of_runs(in_pool_process):
    def set_levels():
        logging.getLogger("celery").setLevel(logging.INFO)
        logging.getLogger("celery.app.trace").setLevel(logging.INFO)

    run = reference()
    assert in_pool_process(run, lambda: logging.getLogger("celery.app.trace").info("result"), set_levels) == 0
    assert not stored(run).lines


def test_the_pause_of_the_client_is_a_remark(in_pool_process):
    busy = (429, {"code": "limited", "status": 429, "message": "Wait.", "errors": {}}, {"Retry-After": "1"})
    run = reference()
    with scripted.serving(scripted.Script({"GET /cluster": [busy, {"ok": 1}]})) as url:
        assert in_pool_process(run, lambda: print(Client(url, "key").get("/cluster"), end="")) == 0
    assert stored(run).text()[0].endswith("{'ok': 1}")
    assert "asked to wait" in stored(run).remarks
    assert "asked to wait" not in stored(run).text()[0]


def test_a_killed_process_keeps_what_it_printed(in_pool_process):
    run = reference()

    def target():
        for number in range(3000):
            print("line", number)
        os.kill(os.getpid(), signal.SIGKILL)

    assert in_pool_process(run, target) == -signal.SIGKILL
    output.store(list(output_memory.read_killed(run)))
    assert stored(run).lines[-1].text == "line 2999"


def test_the_processes_of_the_largest_pool_share_no_memory(monkeypatch):
    def page(index):
        monkeypatch.setattr(process.current_process(), "index", index, raising=False)
        return output_memory.own_page()

    assert len({page(index) for index in range(256)}) == 256


def test_of_a_long_output_the_first_16_and_the_last_48_kib_are_kept(in_pool_process):
    run = reference()
    full_text = "".join(f"{number} é\n" for number in range(1_000_000))

    def target():
        for begin in range(0, len(full_text), 65_536):
            sys.stdout.write(full_text[begin : begin + 65_536])

    assert in_pool_process(run, target) == 0
    output = stored(run)
    text, end = output.text()
    assert end == len(full_text.encode())
    first, omission, last = text.partition("\n… ")
    assert full_text.startswith(first)
    assert len(first.encode()) >= 16 * 1024 - 1
    last = omission + last
    assert full_text.endswith(last.partition("left out …\n")[2])
    assert 48 * 1024 <= len(last.encode()) <= 60 * 1024
    assert output.text(end - 10) == (full_text[-9:], end)
    assert output.text(end) == ("", end)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("printed", "text"),
    [
        ("\x1b[1;31mred\x1b[0m and \x1b]8;;http://x\x07link\x1b]8;;\x07\n", "red and link\n"),
        ("\r 10%\r 50%\r100%\ndone\n", "100%\ndone\n"),
        ("10%\r20%\r", "20%"),
        ("one\r\ntwo\r\n", "one\ntwo\n"),
        ("zero\0 bell\a half \ud800\n", "zero bell half ?\n"),
        ("x" * 20_000, "x" * 20_000),
    ],
)
def test_text_is_kept_as_a_terminal_shows_it_at_the_end(in_pool_process, printed, text):
    run = reference()

    def target():
        for character in printed:  # the worst case: each character arrives alone
            sys.stdout.write(character)

    assert in_pool_process(run, target) == 0
    assert stored(run).text()[0] == text


def test_output_appears_while_the_run_executes_and_each_attempt_has_its_own(start):
    [run_id] = start({"name": "slow", "seconds": 30}, target="test.chatty")
    poll(lambda: [line.text for line in said(run_id).lines] == expected("slow")[:-1])
    assert said(run_id, attempt=2).lines == []


class SlowHandler(BaseHTTPRequestHandler):
    """Reports its progress, waits until `goes_on` is set, then answers."""

    goes_on = threading.Event()

    def do_GET(self):
        self.send_response(200)
        self.end_headers()
        self.wfile.write(b"::progress 0.25 page 3 of 12\n")
        self.goes_on.wait(20)
        self.wfile.write(b"done")

    def log_message(self, *_):
        pass


@pytest.fixture
def private_addresses(configure):
    """Allow calls to this machine. Request this fixture before `start`, whose process reads the settings."""
    configure(PUNCTUAL_HTTP_ALLOW_PRIVATE="on")


def test_a_called_url_reports_its_progress_and_the_call_is_described_in_one_line(
    private_addresses,
    start,
    client,
    browser,
):
    with HTTPServer(("127.0.0.1", 0), SlowHandler) as server:
        threading.Thread(target=server.handle_request).start()
        url = f"http://127.0.0.1:{server.server_port}/report"
        [run_id] = start({"url": url}, target=http.request.name)
        progress = poll(lambda: client.get(f"/api/v1/runs/{run_id}").json["progress"])
        assert (progress["fraction"], progress["text"]) == (0.25, "page 3 of 12")
        assert "page 3 of 12" in browser.get(f"/runs/{run_id}").text
        SlowHandler.goes_on.set()
        ended([run_id])
    text = client.get(f"/api/v1/runs/{run_id}/output").text
    assert re.fullmatch(rf"GET {url}: 200, 33 bytes in \d+\.\d{{3}} s\n", text)
    assert text.strip() in browser.get(f"/runs/{run_id}?tab=output").text


@pytest.fixture
def call(client, register):
    """A function that changes the task of a finished call, and returns how the output of the run describes the call."""
    task = register(target="http.request", kwargs={"url": "https://example.com/old", "method": "POST"})
    result = {"status": 200, "headers": {}, "body": "done"}
    slot = db.ping()
    run = past_run(slot, target="http.request", task_id=UUID(task["id"]), result=result, fired_at=slot)
    add([run])

    def change(**fields):
        if fields:
            assert client.patch(f"/api/v1/tasks/{task['id']}", json=fields).status_code == HTTPStatus.OK
        return client.get(f"/api/v1/runs/{run['id']}/output").text

    return change


def test_the_output_of_a_failed_request_has_the_status_whatever_its_message_says(client, register):
    task = register(target="http.request", kwargs={"url": "https://example.com/"})
    error = {"type": "UnexpectedStatus", "message": "The status is 503.", "response": {"status": 503}}
    slot = db.ping()
    run = past_run(slot, target="http.request", task_id=UUID(task["id"]), fired_at=slot)
    add([run | {"state": "failed", "reason": "error", "error": error}])
    assert client.get(f"/api/v1/runs/{run['id']}/output").text == "GET https://example.com/: 503\n"


def test_a_run_shows_the_url_that_it_called_after_its_task_has_changed(call):
    assert call() == "POST https://example.com/old: 200, 4 bytes\n"
    assert call(description="paused for a while") == call()
    assert call(kwargs={"url": "https://example.com/new"}) == call(kwargs={"url": "https://example.com/newer"})
    assert call() == "POST https://example.com/old: 200, 4 bytes\n"


def test_the_page_of_a_run_shows_the_arguments_of_its_call(call, browser, client):
    call(kwargs={"url": "https://example.com/new"})
    [run] = client.get("/api/v1/runs").json["items"]
    shown = re.search(r'<pre id="arguments".*?</pre>', browser.get(f"/runs/{run['id']}").text, re.DOTALL)[0]
    assert ("example.com/old" in shown, "example.com/new" in shown) == (True, False)


def test_a_run_shows_no_url_if_the_audit_log_has_only_its_hash(call):
    call(kwargs={"url": "https://example.com/long", "body": "x" * 2_000})
    with db.transaction() as session:
        session.execute(update(models.AuditEntry).values(before={"kwargs": {"sha256": "0", "bytes": 2_000}}))
    assert call() == "200, 4 bytes\n"


def test_output_is_followed_until_the_run_has_ended(start, client):
    [run_id] = start({"name": "short", "seconds": 2}, target="test.chatty")
    full_text = "\n".join(expected("short"))
    assert client.get(f"/api/v1/runs/{run_id}/output?follow=1").text == full_text
    assert client.get(f"/api/v1/runs/{run_id}/output?after=6").text == full_text[6:]
    assert client.get(f"/api/v1/runs/{run_id}").json["output"] == full_text

"""Notifications as a subscriber of a real ntfy server receives them."""

import json
import re
from uuid import uuid4

import httpx
import pytest
from support.notifying import PAGES, deliver, fail, recover
from support.ports import free_port
from support.stores import fetched

from app import db
from app.tasks import lifecycle
from deploy.server import supervisor
from drill import programs, servers

pytestmark = [pytest.mark.service, pytest.mark.timeout(900)]  # the first test includes the download

ERRORS = {
    "English": "cannot connect to the database of the warehouse " * 4,
    "Russian": "не удалось подключиться к базе данных склада " * 4,
    "Japanese": "倉庫のデータベースに接続できません🔥" * 10,
}


@pytest.fixture(scope="module")
def port(tmp_path_factory):
    """Run ntfy with attachments, with which it would turn a long text into a file."""
    folder, port = tmp_path_factory.mktemp("ntfy"), free_port()
    options = {
        "listen-http": f"127.0.0.1:{port}",
        "base-url": f"http://127.0.0.1:{port}",
        "attachment-cache-dir": "files",
    }
    (folder / "server.yml").write_text(json.dumps(options))
    program = supervisor.Program(
        name="ntfy",
        argv=[str(fetched(programs.conda, "ntfy=2") / "ntfy"), "serve", "--config", "server.yml"],
        cwd=folder,
        env={supervisor.DATA_VARIABLE: str(folder)},
        log=folder / "ntfy.log",
    )
    with servers.running(servers.Store(program, lambda: servers.is_listening(port))):
        yield port


@pytest.fixture
def received(port, database, configure):
    """Make a new topic the default contact, and return a function that delivers and returns its messages."""
    address = f"127.0.0.1:{port}/{uuid4().hex}"
    configure(PUNCTUAL_CHANNEL_OPS=f"ntfy://{address}", PUNCTUAL_NOTIFY_CHANNELS="ops", PUNCTUAL_PUBLIC_URL=PAGES)

    def call():
        deliver()
        answer = httpx.get(f"http://{address}/json?poll=1", timeout=120, trust_env=False).raise_for_status()
        return [json.loads(line) for line in answer.text.splitlines()]

    return call


def test_one_failed_task_and_its_recovery_arrive_with_local_times_and_links(received, create):
    task = create(name="ночной отчёт", schedule={"type": "cron", "expression": "0 3 * * *", "timezone": "Asia/Tokyo"})
    [notice] = fail(task, note=ERRORS["Russian"])
    received()
    recover(task)
    opened, closed = received()
    assert (opened["title"], closed["title"]) == ("ночной отчёт failed", "ночной отчёт recovered")
    assert f"Why: {ERRORS['Russian'].strip()}\n" in opened["message"]
    assert re.search(r"^Since: .* JST$", opened["message"], re.MULTILINE)
    assert opened["click"] == f"{PAGES}/runs/{notice['incidents'][0]['run_id']}"
    assert closed["click"] == f"{PAGES}/tasks/{task.id}"


@pytest.mark.parametrize(("count", "language"), [(20, "English"), (20, "Russian"), (500, "Japanese")])
def test_an_outage_arrives_as_one_text_that_accounts_for_every_task(received, fields, count, language):
    items = [fields(name=f"job-{n}") for n in range(count)]
    with db.transaction() as session:  # in one statement, because a transaction has a time limit
        db.set_time_limit(session, db.BULK_LIMIT)
        tasks = lifecycle.create_many(session, db.now(session), items)
    fail(*tasks, note=ERRORS[language])
    [message] = received()
    assert "attachment" not in message
    assert (message["title"], message["click"]) == (f"{count} tasks: {count} failed", f"{PAGES}/incidents")
    listed = message["message"].count(f"Why: {ERRORS[language].strip()}\n")
    assert listed >= 4
    assert message["message"].endswith(f"\n\nAnd {count - listed} more.\nAll: {PAGES}/incidents")

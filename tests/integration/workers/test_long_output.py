"""The middle of a long output: storing it, reading it with its gaps, and deleting it."""

import multiprocessing
import os
import re
import signal
import sys
import time
from datetime import timedelta
from uuid import uuid4

import pytest
from sqlalchemy import select

from app import db, models
from app.messages import RunReference
from app.runs import long_output
from app.telemetry import logs
from punctual.client import Client
from punctual.execution.output import MAX_WHOLE
from workers.attempt import output
from workers.targets import shell

pytestmark = pytest.mark.usefixtures("database")

SECRET = "k8Hq2LmZ0pXw7Rt5"
TEXT = "".join(f"{number} é\n" for number in range(50_000))


@pytest.fixture
def run(client):
    task = client.post("/api/v1/tasks", json={"target": "debug.echo", "schedule": {"type": "manual"}}).json
    started = client.post(f"/api/v1/tasks/{task['id']}/run").json
    with db.transaction() as session:
        row = session.scalars(select(models.Run).where(models.Run.id == started["id"])).one()
        return RunReference(task=row.task_id, run=row.id, slot=row.scheduled_for, attempt=1)


def execute(run, function):
    def in_process():
        db.discard_connections()
        logs.configure()
        output.install(is_pool_process=True)
        with output.Output(run):
            function()
        output.save()

    process = multiprocessing.get_context("fork").Process(target=in_process)
    process.start()
    process.join(60)


def read(client, run, **query):
    return client.get(f"/api/v1/runs/{run.run}/output", query_string=query).text


def stored_rows():
    with db.transaction() as session:
        return session.scalars(select(models.LongOutput)).all()


def test_the_api_returns_a_long_output_whole_and_masked(client, run, configure):
    configure(PUNCTUAL_SECRETS="TOKEN@shell", PUNCTUAL_SECRET_TOKEN=SECRET)
    execute(run, lambda: print(TEXT, SECRET, TEXT, sep="\n", end=""))
    whole = f"{TEXT}\n***\n{TEXT}"
    assert read(client, run) == whole
    assert read(client, run, after=len(TEXT.encode())) == whole[len(TEXT) :]
    assert sum(len(row.content) for row in stored_rows()) < len(whole) / 3


def test_an_output_under_64_kib_has_no_further_row(client, run):
    execute(run, lambda: print("x" * 65_535))
    assert (len(read(client, run)), stored_rows()) == (65_536, [])


def test_a_killed_process_has_stored_its_middle(client, run):
    def target():
        print(TEXT, end="")
        while not stored_rows():
            time.sleep(0.1)
        os.kill(os.getpid(), signal.SIGKILL)

    execute(run, target)
    assert read(client, run).startswith(TEXT[:80_000])


def test_past_its_limit_an_output_says_how_much_is_missing(client, run):
    text = ("x" * 999 + "\n") * 11_000
    execute(run, lambda: [sys.stdout.write(text[at : at + 50_000]) for at in range(0, len(text), 50_000)])
    first, note, last = read(client, run).replace("\n… ", "|").replace(" …\n", "|").split("|")
    assert MAX_WHOLE <= len(first) < MAX_WHOLE + 10_000
    missing = len(text) - len(first) - len(last)
    assert note == f"{missing} bytes left out: over the limit of 10 MB"
    assert read(client, run, after=len(first) + 5).startswith(f"\n… {missing - 5} bytes left out")


def test_the_middle_is_deleted_after_14_days_and_the_output_says_so(client, run):
    execute(run, lambda: print(TEXT, end=""))
    with db.transaction() as session:
        now = db.now(session)
        assert not long_output.delete_old(session, now + timedelta(days=13, hours=23))
        assert long_output.delete_old(session, now + timedelta(days=14, hours=1))
    assert " bytes left out: not stored …" in read(client, run)


def test_the_task_that_uses_most_loses_its_oldest_output(configure):
    configure(PUNCTUAL_OUTPUT_MB=1)
    quiet, loud = uuid4(), uuid4()
    with db.transaction() as session:
        now = db.now(session)
        for age, task in enumerate([loud] * 12 + [quiet] * 3):
            values = {"run_id": uuid4(), "attempt": 1, "start": age, "size": 1, "content": os.urandom(100_000)}
            session.add(models.LongOutput(task_id=task, stored_at=now - timedelta(hours=age), **values))
    with db.transaction() as session:
        while long_output.delete_excess(session):
            pass
    assert sorted(row.start for row in stored_rows()) == [*range(7), 12, 13, 14]


def test_the_page_of_a_run_links_to_the_whole_output(browser, visitor, run):
    execute(run, lambda: print(TEXT, end=""))
    address = f"/runs/{run.run}/output?attempt=1"
    page = browser.get(f"/runs/{run.run}").text
    assert page.count(f'href="{address}">Show all') == page.count(f'href="{address}&amp;download=1"') == 2
    assert all(len(line) <= len("49999 é") for line in re.findall("<code>([\\d é]*)</code>", page))
    assert "data-download" not in page  # that button saves only the page's text
    assert visitor("viewer").get(address).text == TEXT
    disposition = browser.get(f"{address}&download=1").headers["Content-Disposition"]
    assert disposition == f"attachment; filename=run-{run.run.hex[:8]}-1.log"
    assert visitor("viewer", labels={"team": "other"}).get(address).status_code == 404


def test_colours_do_not_count_towards_the_limit_of_a_command(client, run):
    code = r"print(('\x1b[38;5;208m\x1b[0m' * 100 + 'a line of the export ' * 10 + '\n') * 12_000, end='')"
    execute(run, lambda: shell.run([sys.executable, "-c", code]))
    text = read(client, run)
    assert ("left out" in text, text.count("\n")) == (False, 12_000)


def test_a_client_continues_after_a_printed_excerpt_at_the_right_byte(client, run, monkeypatch):
    text = "1\n… 5 bytes left out …\n9\n"  # as in the result of a command
    execute(run, lambda: print(text, end=""))
    states, follower = iter(["running", "succeeded"]), Client("http://127.0.0.1", "key")
    monkeypatch.setattr(follower, "get_run", lambda _: {"attempt": 1, "state": next(states)})
    monkeypatch.setattr(follower, "lines", lambda _, query: read(client, run, after=query["after"]).splitlines())
    assert list(follower.output(str(run.run), follow=True)) == text.splitlines()

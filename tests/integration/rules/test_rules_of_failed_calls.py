"""The incident of a task whose run has sent a Celery call that fails. `test_sent_calls.py` sends real calls."""

import uuid
from datetime import UTC, datetime

import pytest
from celery import Celery
from support.sent_calls import fail_calls, header_of

from app.messages import RunReference
from workers.attempt import sent_calls
from workers.attempt.output import Output

MANUAL = {"type": "manual"}


@pytest.fixture
def system_settings(box):
    return {
        "PUNCTUAL_NOTIFY_EMAIL": "ops@example.com",
        "PUNCTUAL_SMTP_URL": f"smtp://127.0.0.1:{box.port}",
        "PUNCTUAL_MAIL_FROM": "punctual@example.com",
    }


def start(system, task):
    system.advance(1)
    system.post(f"/tasks/{task['id']}/run")
    return system.ended(task)[-1]


def wait(system, seconds):
    system.advance(seconds)
    system.run_for(20, step=2)


def is_failing(system, task):
    return system.get(f"/tasks/{task['id']}")["health"]["status"] == "failing"


def subjects(box):
    return [mail["Subject"].removeprefix("[Punctual] ") for *_, mail in box.mails]


def remarks(system, run):
    return system.client.get(f"/api/v1/runs/{run['id']}/output?remarks=1").text


@pytest.mark.parametrize("shard_count", [1, 2])
def test_a_failing_fan_out_gives_a_short_summary_and_one_notification(system, box, shard_count):
    task = system.create(shard=shard_count - 1, name="photos", schedule=MANUAL, notify={"after_failures": 3})
    run = start(system, task)
    fail_calls(header_of(run), ["resize"] * 1000)
    wait(system, 0)
    fail_calls(header_of(run), ["resize", *(f"task{number}" for number in range(100))])
    wait(system, 600)
    lines = remarks(system, run).splitlines()
    assert lines[0].startswith("1,001 calls of resize failed. The first error: OSError: https://")
    assert lines[-1].startswith("91 calls of other tasks failed.")
    assert len(lines) == 11
    assert subjects(box) == ["photos failed"]
    text = box.mails[0][-1].get_content()
    assert "a run has sent a Celery call that failed" in text
    assert "The Celery call resize failed: OSError" in text
    assert "`throws` option" in text
    assert "password1" not in text + remarks(system, run)


@pytest.mark.parametrize("delay", [0, 1800])
def test_the_incident_ends_only_when_the_calls_of_a_later_run_had_time_to_fail(system, box, delay):
    task = system.create(name="photos", schedule=MANUAL)
    for _ in range(2):
        run = start(system, task)
        wait(system, delay)
        fail_calls(header_of(run))
        wait(system, 3600)
    assert subjects(box) == ["photos failed"]
    start(system, task)
    wait(system, delay + 500)
    assert is_failing(system, task)
    wait(system, 200)
    system.run_until(lambda: len(box.mails) == 2, within=120, step=5)
    assert subjects(box) == ["photos failed", "photos recovered"]


@pytest.mark.thorough
def test_the_success_of_the_calling_run_does_not_end_the_incident(system):
    system.worker.durations["debug.echo"] = 5
    task = system.create(schedule=MANUAL)
    run = system.post(f"/tasks/{task['id']}/run")
    system.run_for(2)
    fail_calls(header_of(run))
    assert remarks(system, run) == ""
    system.ended(task)
    wait(system, 3600)
    assert is_failing(system, task)
    assert remarks(system, run).startswith("1 call of resize failed. OSError")


@pytest.mark.thorough
def test_the_pages_name_the_call_and_followers_can_still_run(system, browser):
    task = system.create(name="photos", schedule=MANUAL)
    follower = system.create(schedule={"type": "after", "task": "photos"})
    run = start(system, task)
    fail_calls(header_of(run))
    wait(system, 0)
    assert system.get(f"/tasks/{follower['id']}")["health"]["obstacles"] == []
    for page in ("/", f"/tasks/{task['id']}", f"/runs/{run['id']}"):
        assert "resize failed" in browser.get(page).text, page


@pytest.mark.thorough
def test_a_failed_call_releases_a_held_notification(system, box):
    task = system.create(name="photos", target="debug.fail", schedule=MANUAL, notify={"after_failures": 3})
    run = start(system, task)
    wait(system, 0)
    assert not box.mails
    fail_calls(header_of(run))
    system.run_until(lambda: box.mails, within=30, step=2)


@pytest.mark.thorough
def test_a_header_that_names_no_run_is_ignored(system):
    task = system.create(schedule=MANUAL)
    run = start(system, task)
    for header in (None, 5, "a b c d", header_of(run).replace(run["id"], str(uuid.uuid4()))):
        fail_calls(header)
    assert system.get("/incidents")["items"] == []


@pytest.mark.thorough
def test_a_call_with_a_fixed_id_is_counted_once_for_each_run(system):
    task = system.create(schedule=MANUAL)
    for _ in range(2):
        run = start(system, task)
        fail_calls(header_of(run), ["resize", "resize"], task_id="fixed")
        assert remarks(system, run).startswith("1 call of resize failed.")


@pytest.mark.thorough
def test_a_call_that_fails_after_days_keeps_the_incident_open_for_one_day(system):
    task = system.create(schedule=MANUAL)
    run = start(system, task)
    wait(system, 3 * 86_400)
    fail_calls(header_of(run))
    start(system, task)
    wait(system, 86_400)
    assert is_failing(system, task)
    wait(system, 700)
    system.run_until(lambda: not is_failing(system, task), within=120, step=5)


def test_a_call_keeps_the_headers_of_its_route(monkeypatch):
    monkeypatch.setattr(Celery, "send_task", Celery.send_task)  # undoes `install`
    with Celery(broker="memory://", set_as_current=False) as app, app.connection() as connection:
        app.conf.task_routes = {"resize": {"queue": "photos", "headers": {"tenant": "shop"}}}
        sent_calls.install(app)
        with Output(RunReference(task=uuid.uuid4(), run=uuid.uuid4(), slot=datetime.now(UTC), attempt=1)):
            app.send_task("resize")
        headers = connection.default_channel.basic_get("photos", no_ack=True).headers
    assert headers.get("tenant") == "shop"
    assert sent_calls.HEADER in headers

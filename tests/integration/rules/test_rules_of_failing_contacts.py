"""A contact whose notifications do not arrive is a problem of the system. Judged at the receivers."""

import json

import pytest
from click.testing import CliRunner
from sqlalchemy import text
from support import chat_services, receivers
from support.callers import KEY

from app import db, errors
from app.notifications import contact_incidents
from app.outgoing import route
from app.shards import availability
from punctual.cli.__main__ import main

LEFT, OPS = "left@example.com", "ops@example.com"
UNKNOWN, BUSY = "550 5.1.1 No such user", "451 4.3.0 Try again later"
MANUAL = {"type": "manual"}

thorough = pytest.mark.thorough


@pytest.fixture
def system_settings(box, sink):
    box.refused = {LEFT: UNKNOWN}
    return {
        "PUNCTUAL_HTTP_ALLOW_PRIVATE": "on",
        "PUNCTUAL_NOTIFY_EMAIL": OPS,
        "PUNCTUAL_NOTIFY_WEBHOOK": sink.url,
        "PUNCTUAL_SMTP_URL": f"smtp://127.0.0.1:{box.port}",
        "PUNCTUAL_MAIL_FROM": "punctual@example.com",
    }


def fail(system, name="payroll", shard=None, **notify):
    task = system.create(shard, name=name, target="debug.fail", schedule=MANUAL, notify=notify or {"email": [LEFT]})
    system.post(f"/tasks/{task['id']}/run")
    return task


def wait(system, seconds=0):
    """Outlast a turn of the chore, and the delay of the first few notifications."""
    system.advance(seconds)
    system.run_for(45, step=3)


def subjects(box, address=OPS):
    return [mail["Subject"].removeprefix("[Punctual] ") for addresses, mail in box.mails if addresses == [address]]


def problems(system):
    return [each for each in system.get("/incidents", open=1)["items"] if each["subject"] == "contact"]


def send_test(system, task):
    system.post("/notifications/test", task_id=task["id"])


@pytest.mark.parametrize("shard_count", [1, pytest.param(2, marks=pytest.mark.slow)])
def test_the_default_contacts_hear_once_of_an_address_that_bounces(system, box, sink):
    fail(system, shard=1)
    wait(system)
    [(_, mail)] = box.mails
    assert mail["Subject"] == f"[Punctual] punctual.contact.email.{LEFT} has a problem"
    assert f"Notifications to {LEFT} about payroll (failed) do not arrive" in mail.get_content()
    assert "550" in mail.get_content()
    [event] = [json.loads(body) for *_, body in sink.posts]
    assert [(each["kind"], each["subject"]) for each in event["data"]["incidents"]] == [("paused", "contact")]

    fail(system, "export", shard=0, email=[LEFT.upper()])
    wait(system, 300)
    [problem] = problems(system)
    assert "export" in problem["note"]
    assert "payroll" in problem["note"]
    assert len(box.mails) == len(sink.posts) == 1


@pytest.mark.slow
def test_a_contact_that_keeps_refusing_is_reported_after_15_minutes_and_recovers_with_its_delivery(system, box):
    box.refused = {LEFT: BUSY}
    fail(system)
    wait(system)
    wait(system, 700)
    assert box.mails == problems(system) == []
    wait(system, 120)
    assert subjects(box) == [f"punctual.contact.email.{LEFT} has a problem"]
    assert f"{BUSY}. Correct or remove" in box.mails[0][1].get_content()
    box.refused = {}
    wait(system, 900)
    assert subjects(box, LEFT) == ["payroll failed"]
    assert subjects(box)[1:] == [f"punctual.contact.email.{LEFT} recovered"]
    assert "about payroll" in box.mails[-1][1].get_content()
    assert "Correct or remove" not in box.mails[-1][1].get_content()


@thorough
def test_a_test_opens_no_problem_but_ends_one(system, box):
    task = system.create(schedule=MANUAL, notify={"email": [LEFT]})
    send_test(system, task)
    wait(system)
    assert [each["state"] for each in system.get("/notifications")["items"]] == ["failed"]
    assert problems(system) == []
    fail(system)
    wait(system)
    box.refused = {}
    send_test(system, task)
    wait(system, 60)
    assert [each.split(maxsplit=1)[1] for each in subjects(box)] == ["has a problem", "recovered"]


@thorough
def test_a_delivery_of_the_previous_release_does_not_count(system, box):
    box.refused = {LEFT: BUSY}
    fail(system)
    wait(system)
    with db.transaction() as session:
        session.execute(
            text("UPDATE runs SET kwargs = kwargs #- '{notice,is_watched}' WHERE target = 'punctual.email'")
        )
    box.refused = {LEFT: UNKNOWN}
    wait(system, 900)
    assert [each["state"] for each in system.get("/notifications")["items"]] == ["failed"]
    assert problems(system) == []


@thorough
def test_the_next_delivery_does_not_hide_a_lost_alert(system, box):
    task = fail(system)
    system.run_until(lambda: "failed" in [each["state"] for each in system.get("/notifications")["items"]])
    box.refused = {}
    send_test(system, task)
    wait(system)
    assert subjects(box) == [f"punctual.contact.email.{LEFT} has a problem"]


@pytest.mark.slow
@pytest.mark.parametrize("ending", ["corrected", "deleted", "a day"])
def test_a_problem_without_a_later_delivery_ends_without_a_recovery(system, box, ending):
    task = fail(system, email=[LEFT], remind_after=0)
    wait(system)
    wait(system, 3600)
    assert len(problems(system)) == 1
    if ending == "corrected":
        system.patch(f"/tasks/{task['id']}", notify={"email": ["new@example.com"], "remind_after": 0})
    elif ending == "deleted":
        system.call("DELETE", f"/tasks/{task['id']}")
    wait(system, 82_700 if ending == "a day" else 0)
    wait(system)
    assert problems(system) == []
    assert len(subjects(box)) == 1
    assert system.get("/incidents", open=0)["items"][0]["resolution"] == "expired"


@thorough
def test_a_default_contact_does_not_hear_of_itself_and_its_report_causes_no_other(system, box, sink, configure):
    configure(PUNCTUAL_NOTIFY_EMAIL=f"{OPS},{LEFT}")
    sink.statuses += [204, 410]
    system.create(name="backup", target="debug.fail")
    for seconds in (0, 100, 100):
        wait(system, seconds)
    assert subjects(box) == ["backup failed", f"punctual.contact.email.{LEFT} has a problem"]
    deliveries = system.get("/notifications")["items"]
    assert sorted(each["contact"] for each in deliveries if each["state"] == "failed") == ["default webhook", LEFT]
    assert [each["task_name"] for each in problems(system)] == [f"punctual.contact.email.{LEFT}"]


@pytest.mark.slow
def test_the_reminder_leaves_out_the_failing_contact(system, box, configure):
    configure(PUNCTUAL_NOTIFY_EMAIL=f"{OPS},{LEFT}")
    for name in ("first", "second"):
        system.create(name=name, target="debug.fail")
        wait(system)
        wait(system, 50_000)
    assert f"Reminder: punctual.contact.email.{LEFT} still has a problem" in subjects(box)
    assert [each["type"] for each in system.get("/notifications")["items"] if each["contact"] == LEFT] == [
        "incident.opened"
    ] * 2


@pytest.mark.slow
def test_it_reaches_a_chat_but_pages_nobody(system, box, configure, tmp_path, request):
    route.authorities.cache_clear()
    request.addfinalizer(route.authorities.cache_clear)
    with chat_services.serving(tmp_path) as services:
        configure(**services.settings, PUNCTUAL_NOTIFY_CHANNELS="slack,pager", PUNCTUAL_NOTIFY_WEBHOOK="")
        task = fail(system)
        wait(system)
        box.refused = {}
        send_test(system, task)
        wait(system, 60)
        assert len(services.accepted["slack"]) == 2
        assert services.accepted["pager"] == []


@thorough
def test_the_url_of_a_webhook_stays_secret_and_a_restricted_key_sees_nothing(system, box, visitor):
    with receivers.sink() as gone:
        gone.statuses.append(410)
        fail(system, webhook=f"{gone.url}/T0KEN-of-the-hook")
        wait(system)
    [problem] = problems(system)
    assert "about payroll" in problem["note"]
    assert "T0KEN-of-the-hook" not in str(problem) + box.mails[0][1].get_content()
    restricted = visitor("viewer", queues=["default"])
    assert "do not arrive" in visitor("viewer").get("/").text
    assert "do not arrive" not in restricted.get("/").text
    assert restricted.get(f"/tasks/{problem['task_id']}").status_code == 404


@thorough
def test_a_retry_to_a_corrected_address_is_no_new_problem(system, box):
    task = fail(system)
    wait(system)
    [bounced] = [each for each in system.get("/notifications")["items"] if each["state"] == "failed"]
    system.patch(f"/tasks/{task['id']}", notify={"email": ["new@example.com"]})
    wait(system)
    system.post(f"/runs/{bounced['run_id']}/retry")
    wait(system)
    assert (problems(system), len(subjects(box))) == ([], 1)


@thorough
def test_the_command_line_finds_a_problem_by_its_name(system, url, monkeypatch):
    fail(system)
    wait(system)
    name = f"punctual.contact.email.{LEFT}"
    monkeypatch.delenv("PUNCTUAL_KEY_FILE", raising=False)
    result = CliRunner().invoke(
        main, ["incidents", "--task", name, "--json"], env={"PUNCTUAL_URL": url, "PUNCTUAL_KEY": KEY}
    )
    assert [each["task_name"] for each in json.loads(result.stdout)] == [name]


@thorough
def test_the_reports_of_contacts_delay_no_alert(system, box, sink, configure):
    box.refused = {f"gone{number}@example.com": UNKNOWN for number in range(5)}
    configure(PUNCTUAL_NOTIFY_EMAIL=",".join(box.refused))
    system.create(name="first", target="debug.fail")
    system.run_until(lambda: len(sink.posts) > 1, within=90, step=3)
    system.create(name="second", target="debug.fail")
    system.run_until(lambda: "second failed" in str(sink.posts), within=15, step=3)


@pytest.mark.slow
def test_the_report_waits_for_the_error_of_an_attempt_that_is_under_way(system, box):
    box.refused = {LEFT: BUSY}
    fail(system)
    for seconds in (0, 900, 0):
        wait(system, seconds)
    assert "451" in box.mails[0][1].get_content()


@pytest.mark.slow
@pytest.mark.parametrize("shard_count", [2])
def test_an_unavailable_shard_neither_ends_nor_revives_a_problem(system, box, monkeypatch):
    def update_without(shard):
        def attempt(number, step, real=availability.attempt):
            if number == shard:
                raise errors.Unavailable
            return real(number, step)

        with monkeypatch.context() as patch:
            patch.setattr(availability, "attempt", attempt)
            return contact_incidents.update_incidents()

    fail(system, shard=1)
    wait(system)
    wait(system, 60)
    assert (update_without(1), len(problems(system))) == (0, 1)
    box.refused = {}
    fail(system, "other", shard=0)
    wait(system)
    wait(system, 60)
    assert subjects(box)[-1].endswith("recovered")
    assert update_without(0) == 0

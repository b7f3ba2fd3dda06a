"""Channels, test notifications and the state of deliveries. No worker runs, so a beat sends everything."""

import json
import subprocess
import sys
from datetime import timedelta

import pytest
from sqlalchemy import func, select, update
from support import chat_services, incident_rows, receivers
from support.browsing import FORM, form_values_of
from support.chat_services import TOKEN
from support.migrations import convert_old_rows
from support.notifying import PAGES, deliver, fail, notify, recover, start_sending
from support.stores import ROOT, poll

from app import db, settings
from app.db import run_conditions
from app.enums import NodeKind
from app.models import Incident, Run, Task
from app.monitoring import nodes
from app.notifications import contact_incidents, contacts, reminders, run_reports
from app.notifications.transports import channel
from app.runs import output

TASK = {"target": "debug.echo", "schedule": {"type": "interval", "every": 60}}
TEST = "/api/v1/notifications/test"


def announce(name, details, kind=NodeKind.BEAT):
    with db.statement() as session:
        nodes.announce(session, kind, name, timedelta(0), details)


@pytest.mark.slow
def test_an_incident_and_its_end_reach_three_services_while_one_of_them_hangs(services, configure, create, client):
    patient = services.settings["PUNCTUAL_CHANNEL_DISCORD"] + "?rto=110"
    configure(PUNCTUAL_NOTIFY_CHANNELS="discord,pager,slack", PUNCTUAL_CHANNEL_DISCORD=patient)
    task = create(name="nightly")
    fail(task, note="disk full @everyone <!channel> <@U1> [pay](https://evil.example)")
    services.hanging = "discord"
    threads = start_sending()
    poll(lambda: services.accepted["slack"] and services.accepted["pager"], within=110)
    assert not services.accepted["discord"]
    services.released.set()
    for thread in threads:
        thread.join()
    recover(task)
    deliver()

    [incident] = client.get("/api/v1/incidents").json["items"]
    assert [(each["contact"], each["state"]) for each in incident["deliveries"]] == [
        (f"channel {name}", "delivered") for name in ("discord", "pager", "slack")
    ]
    for name, (opened, closed) in services.accepted.items():
        for part in ("nightly failed", "Since: ", "Why: disk full", f"{PAGES}/runs/{incident['run_id']}"):
            assert part in json.dumps(opened)
        assert [part for part in ("@everyone", "<!", "<@", "](") if part in json.dumps(opened)] == []
        assert ("resolve" if name == "pager" else "nightly recovered") in json.dumps(closed)
    assert len({event["dedup_key"] for event in services.accepted["pager"]}) == 1


def test_a_notification_about_many_tasks_is_shortened_to_the_limit_of_the_service(services, create):
    fail(*(create(notify={"channels": ["discord"]}) for _ in range(12)), note="disk full")
    deliver()
    [chat] = services.accepted["discord"]
    message = chat["content"]
    assert message.startswith("12 tasks: 12 failed")
    assert message.endswith(f"And {12 - message.count('Why: disk full')} more.\nAll: {PAGES}/incidents")


def test_a_test_opens_an_alert_at_a_service_that_ignores_mere_information(services, configure, client):
    configure(PUNCTUAL_CHANNEL_PAGER=f"opsgenie://{TOKEN}")
    client.post(TEST, json={"channel": "pager"})
    deliver()
    assert [alert["message"] for alert in services.accepted["opsgenie"]] == ["Test notification"]


def test_an_alert_is_resolved_when_the_last_of_its_tasks_recovers(services, create):
    first, second = (create(notify={"channels": ["pager"]}) for _ in range(2))
    [opened] = fail(first, second)
    assert [notice["resolves"] for notice in recover(first) + recover(second)] == [[], [opened["id"]]]


def test_a_deletion_resolves_the_alert_without_a_chat_message(services, create, client):
    task = create(notify={"channels": ["slack"]})
    [opened] = fail(task)
    with db.transaction() as session:
        session.execute(update(Run).values(state="succeeded", finished_at=func.now()))
    client.delete(f"/api/v1/tasks/{task.id}")
    incident_rows.close()
    assert [notice["resolves"] for notice in notify()] == [[opened["id"]]]
    deliver()
    assert not services.accepted


def test_a_task_that_fails_again_before_its_recovery_was_sent_replaces_its_alert(services, create):
    task = create(notify={"channels": ["pager"]})
    [opened] = fail(task)
    with db.transaction() as session:
        session.execute(update(Run).values(state="succeeded", finished_at=func.now()))
        session.execute(update(Incident).values(closed_at=func.now(), resolution="recovered", notify_pending=True))
    _, reopened = fail(task)
    deliver()
    events = {event["dedup_key"]: event["event_action"] for event in services.accepted["pager"]}
    assert events == {opened["id"]: "resolve", reopened["id"]: "trigger"}


@pytest.mark.slow
@pytest.mark.parametrize(
    ("remind_after", "is_over", "reminded"),
    [(None, False, {"slack"}), (timedelta(hours=1), False, {"pager", "slack"}), (timedelta(hours=1), True, {"slack"})],
)
def test_a_reminder_repeats_an_open_alert_only_on_request(services, create, remind_after, is_over, reminded):
    [opened, _] = fail(create(notify={"channels": ["pager", "slack"], "remind_after": remind_after}))
    with db.transaction() as session:
        session.execute(update(Run).values(state="succeeded", finished_at=func.now()))
        session.execute(update(Incident).values(changed_at=func.now() - timedelta(days=1)))
        reminders.create(session, db.now(session))
        if is_over:
            session.execute(update(Incident).values(closed_at=func.now(), resolution="recovered"))
    deliver()
    assert {name for name, requests in services.accepted.items() if "still fails" in json.dumps(requests)} == reminded
    assert {event["dedup_key"] for event in services.accepted["pager"]} <= {opened["id"]}


def test_a_dismissal_resolves_the_alert_and_sends_no_other_message(services, create, send):
    task = create(notify={"channels": ["pager", "slack"]}, schedule={"type": "now"})
    [opened, *_] = fail(task)
    with db.transaction() as session:
        session.execute(update(Run).values(state="succeeded", finished_at=func.now()))
        session.execute(update(Task).filter_by(id=task.id).values(state="completed", next_run_at=None))
    send(f"/tasks/{task.id}/dismiss")
    assert {(notice["audience"], *notice["resolves"]) for notice in notify()} == {("pagers", opened["id"])}
    deliver()
    assert {name: len(requests) for name, requests in services.accepted.items()} == {"pager": 1}
    assert notify() == []


def test_a_channel_waits_for_retry_after_and_the_recovery_does_not_overtake(services, create, browser, frozen_clock):
    task = create(notify={"channels": ["discord"]})
    fail(task)
    services.refusals = [(429, "{}")]
    deliver()
    with db.transaction() as session:
        assert session.scalars(select(Run.retry_at)).one() - db.now(session) == timedelta(seconds=600)
    for address in ("/", "/incidents", f"/tasks/{task.id}"):
        assert "channel discord (retrying)" in browser.get(address).text
    assert recover(task)
    deliver()
    assert not services.accepted


def test_the_overview_warns_of_a_failing_channel_until_a_test_arrives(
    services, create, send, browser, configure, still_clock
):
    configure(PUNCTUAL_NOTIFY_CHANNELS="slack")
    warning = "do not arrive: The service answered 404 (no_service). Check PUNCTUAL_CHANNEL_SLACK."
    services.refusals = [(404, "no_service")]
    fail(create())
    deliver()
    still_clock.advance(120)
    contact_incidents.update_incidents()
    assert warning in browser.get("/").text
    assert send("/notifications/test?channel=slack").status_code == 303
    deliver()
    contact_incidents.update_incidents()
    assert warning not in browser.get("/").text
    assert "Test notification" in str(services.accepted["slack"])
    assert "no_service" in browser.get("/notifications").text


@pytest.mark.parametrize(
    ("url", "error"),
    [
        (chat_services.CHANNELS["PUNCTUAL_CHANNEL_SLACK"], "answered 500."),
        (f"slak://{TOKEN}", "PUNCTUAL_CHANNEL_SLACK is not a URL that Apprise accepts."),
    ],
)
def test_the_url_of_a_failing_channel_appears_nowhere(services, configure, client, caplog, capfd, url, error):
    caplog.set_level("DEBUG")
    configure(PUNCTUAL_CHANNEL_SLACK=url)
    services.refusals = [(500, f"cannot POST {url}")]
    [delivery] = client.post(TEST, json={"channel": "slack"}).json["items"]
    deliver()
    run = client.get(f"/api/v1/runs/{delivery['run_id']}").json
    assert run["state"] == "failed"
    assert error in run["error"]["message"]
    listed = client.get("/api/v1/notifications").text
    assert TOKEN not in f"{run} {listed} {caplog.text} {capfd.readouterr()} {contacts.announcement()}"


def test_a_test_reaches_the_contacts_that_beats_announce_or_those_of_a_task(configure, client, create, box):
    assert "No default contacts are set" in client.post(TEST).text
    with receivers.sink() as sink:
        configure(PUNCTUAL_SMTP_URL=f"smtp://127.0.0.1:{box.port}", PUNCTUAL_MAIL_FROM="punctual@example.com")
        configure(PUNCTUAL_NOTIFY_EMAIL="ops@example.com", PUNCTUAL_HTTP_ALLOW_PRIVATE="on")
        announce("beat", contacts.announcement())
        configure(PUNCTUAL_NOTIFY_EMAIL="")
        client.post(TEST)
        client.post(TEST, json={"task_id": str(create(notify={"webhook": sink.url}).id)})
        deliver()
    assert [(to, mail["Subject"]) for to, mail in box.mails] == [(["ops@example.com"], "[Punctual] Test notification")]
    assert [chat_services.slack(json.loads(body)) for *_, body in sink.posts] == [(200, "ok")]


def test_a_restricted_key_can_neither_send_a_test_nor_list_deliveries(services, client):
    key = client.post("/api/v1/keys", json={"name": "a", "role": "editor", "queues": ["default"]}).json["key"]
    for headers, status, listed in (({}, 202, 1), ({"Authorization": f"Bearer {key}"}, 403, 0)):
        assert client.post(TEST, json={"channel": "slack"}, headers=headers).status_code == status
        assert len(client.get("/api/v1/notifications", headers=headers).json["items"]) == listed


def test_the_overview_warns_if_nobody_would_be_notified(services, configure, create, browser, visitor):
    create(notify={"channels": ["slack"]})
    create(notify={"on": []})
    assert "Nobody is notified" not in browser.get("/").text
    create()
    assert "Nobody is notified" in browser.get("/").text
    assert "Nobody is notified" not in visitor("viewer", queues=["default"]).get("/").text
    configure(PUNCTUAL_NOTIFY_CHANNELS="SLACK")
    assert "Nobody is notified" not in browser.get("/").text


def test_a_task_can_add_only_channels_that_all_beats_have(client, frozen_clock):
    announce("new", {"channels": ["ops"]})
    ops, wrong = ({"notify": {"channels": [name]}} for name in ("ops", "opps"))
    address = f"/api/v1/tasks/{client.post('/api/v1/tasks', json=TASK | ops).json['id']}"
    for answer in (client.post("/api/v1/tasks", json=TASK | wrong), client.patch(address, json=wrong)):
        assert answer.json["errors"]["notify"]["channels"][0].startswith("Unknown channel 'opps'. Choose one of ops,")
    announce("old", {})
    assert client.post("/api/v1/tasks", json=TASK | ops).status_code == 422
    assert client.patch(address, json=ops).status_code == 200


def test_channels_survive_the_form_and_an_export_and_old_tasks_have_none(services, client, send, browser):
    assert 'name="notify_channels" value="pager"' in browser.get("/tasks/new").text
    address = send("/tasks/new", **FORM | {"notify_on": "failed", "notify_channels": "pager"}).headers["Location"]
    assert send(f"{address}/edit", **form_values_of(browser.get(f"{address}/edit").text) | {"save": "yes"}).location
    assert json.loads(client.get("/api/v1/tasks/export").text)["notify"]["channels"] == ["pager"]
    with db.transaction() as session:
        session.execute(update(Task).values(notify={"on": ["late"], "webhook": None, "email": []}))
    convert_old_rows()
    assert client.get(f"/api/v1{address}").json["notify"]["channels"] == []


@pytest.mark.parametrize(
    ("name", "value"),
    [
        ("PUNCTUAL_CHANNEL_OPS", TOKEN),
        ("PUNCTUAL_CHANNEL_1", f"slack://{TOKEN}"),
        ("PUNCTUAL_CHANNEL_OPS_FILE", "/missing"),
        ("PUNCTUAL_NOTIFY_CHANNELS", "ops"),
        ("PUNCTUAL_NOTIFY_CHANNELS", f"slack://{TOKEN}"),
        ("PUNCTUAL_PING_URL", TOKEN),
    ],
)
def test_an_invalid_setting_is_named_without_its_value(name, value):
    stores = {"DATABASE_URL": "postgres://db", "REDIS_URL": "redis://redis", "BROKER_URL": "amqp://broker"}
    with pytest.raises(ValueError, match=f"^{name}: ") as caught:
        settings.Settings.read(stores | {name: value})
    assert TOKEN.lower() not in str(caught.value).lower()


@pytest.mark.slow
def test_no_server_process_imports_apprise(database):
    modules = "web.main, beat.scheduler, workers.main, workers.targets.notifications"
    code = f"import sys, {modules}; sys.exit('apprise' in sys.modules)"
    assert subprocess.run([sys.executable, "-c", code], cwd=ROOT, check=False).returncode == 0


@pytest.mark.slow
def test_the_output_of_a_run_stays_text_in_a_chat_and_pages_nobody(services, configure, create, client):
    configure(PUNCTUAL_CHANNEL_TEAMS=f"https://{chat_services.PATHS['teams']}?sig={TOKEN}")
    task = create(notify={"channels": ["discord", "pager", "slack", "teams"], "runs": "with_output"})
    run_id = client.post(f"/api/v1/tasks/{task.id}/run").json["id"]
    printed = "a line\n" * 2_000 + "```\n# @everyone <!channel> [pay](https://evil.example) **now**\n"
    with db.transaction() as session:
        reference = run_conditions.reference(session.scalars(select(Run)).one())
        output.store(session, [output.Part(reference, 0, 0, f"\x1e0.00 stdout\x1f{printed}")])
        session.execute(update(Run).values(state="succeeded", finished_at=func.now()))
    with db.transaction() as session:
        messages, _ = run_reports.create(session, db.now(session))
    sent = {message.kwargs["channel"]: channel.send(**message.kwargs)["sent"] for message in messages}
    assert sent == {"discord": True, "pager": False, "slack": True, "teams": True}
    assert sorted(services.accepted) == ["discord", "slack", "teams"]
    for [message] in services.accepted.values():
        shown = json.dumps(message)
        assert [part for part in ("@everyone", "<!", "](https://evil") if part in shown] == []
        assert all(part in shown for part in ("The output is cut.", f"{PAGES}/runs/{run_id}", "evil.example"))
    _, block, rest = services.accepted["discord"][0]["content"].split("```")
    assert ("**now**" in block, rest) == (True, "")
    assert "**now**" not in json.dumps(services.accepted["teams"])

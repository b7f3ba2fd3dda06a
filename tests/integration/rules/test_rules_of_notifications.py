"""Notifications about a task that fails and recovers, with a real mail server and a real webhook receiver."""

import base64
import json
from datetime import UTC, datetime

import pytest
from standardwebhooks import Webhook

SECRET = "whsec_" + base64.b64encode(bytes(range(32))).decode()
TOKEN = "T0KEN-that-nobody-may-read"
PAGES = "https://punctual.example.com"
HOURLY = {"type": "interval", "every": 3600}


@pytest.fixture
def system_settings(box, sink):
    """Name the recipients. Webhooks of clients cannot reach the receiver, because it is private."""
    return {
        "PUNCTUAL_HTTP_ALLOW_PRIVATE": "off",
        "PUNCTUAL_NOTIFY_SECRET": SECRET,
        "PUNCTUAL_NOTIFY_WEBHOOK": f"{sink.url}/{TOKEN}",
        "PUNCTUAL_NOTIFY_EMAIL": "ops@example.com",
        "PUNCTUAL_SMTP_URL": f"smtp://127.0.0.1:{box.port}",
        "PUNCTUAL_MAIL_FROM": "punctual@example.com",
        "PUNCTUAL_PUBLIC_URL": PAGES,
    }


def run_by_hand(system, task):
    system.advance(1)
    system.post(f"/tasks/{task['id']}/run")
    return system.ended(task)[-1]


def system_task(system, target):
    [task] = system.get("/tasks", target=target)["items"]
    return task


def verified(post):
    """Return the content of a signed webhook. `Webhook.verify` would compare its time with the real clock."""
    _, headers, body = post
    sent_at = datetime.fromtimestamp(int(headers["webhook-timestamp"]), UTC)
    assert headers["webhook-signature"] == Webhook(SECRET).sign(headers["webhook-id"], sent_at, body.decode())
    return json.loads(body)


@pytest.mark.thorough
@pytest.mark.parametrize("is_saved", [False, True])
def test_a_recovery_with_other_arguments_says_whether_the_task_has_them(system, box, is_saved):
    task = system.create(name="export", target="debug.fail", schedule=HOURLY)
    failed = run_by_hand(system, task)
    system.run_until(lambda: box.mails, within=30, step=2)
    assert "scheduled for " in box.mails[0][1].get_content()
    system.post(f"/runs/{failed['id']}/retry", kwargs={"times": 0})
    if is_saved:
        system.patch(f"/tasks/{task['id']}", kwargs={"times": 0})
    _, (_, mail) = system.run_until(lambda: box.mails[1:] and box.mails, within=40, step=2)
    ending = "recovered" if is_saved else "succeeded, but still has its old arguments"
    assert mail["Subject"] == f"[Punctual] export {ending}"
    assert ("export succeeded with other arguments" in mail.get_content()) != is_saved


def test_a_failure_and_the_recovery_are_each_notified_once_by_mail_and_webhook(system, box, sink, caplog):
    box.refusals = ["451 4.7.1 Greylisted, come again"]
    task = system.create(name="nightly-report", target="debug.fail", schedule=HOURLY)
    failed = run_by_hand(system, task)
    assert failed["state"] == "failed"
    system.run_until(lambda: box.mails, within=30, step=2)
    run_by_hand(system, task)
    [incident] = system.get("/incidents", open=1)["items"]
    assert (incident["task_name"], incident["kind"], incident["occurrences"]) == ("nightly-report", "failed", 2)
    system.patch(f"/tasks/{task['id']}", kwargs={"times": 0})
    assert run_by_hand(system, task)["state"] == "succeeded"
    system.run_until(lambda: len(box.mails) == len(sink.posts) == 2, within=40, step=2)

    [(recipient, opened), (_, closed)] = box.mails
    assert recipient == ["ops@example.com"]
    subjects = ["[Punctual] nightly-report failed", "[Punctual] nightly-report recovered"]
    assert [opened["Subject"], closed["Subject"]] == subjects
    assert "RuntimeError: attempt 1 fails as requested" in opened.get_content()
    assert f"{PAGES}/runs/{failed['id']}" in opened.get_content()
    assert closed["References"] == opened["Message-ID"]

    bodies = [verified(post) for post in sink.posts]
    assert [body["type"] for body in bodies] == ["incident.opened", "incident.closed"]
    assert {each["id"] for body in bodies for each in body["data"]["incidents"]} == {incident["id"]}
    assert [path for path, _, _ in sink.posts] == [f"/{TOKEN}"] * 2

    first, second = system.runs(system_task(system, "punctual.email"))
    tried = system.attempts(first)
    assert [attempt["outcome"] for attempt in tried] == ["failed", "succeeded"]
    assert "451 4.7.1 Greylisted" in tried[0]["error"]["message"]
    posted = system.runs(system_task(system, "punctual.webhook"))
    assert {each["state"] for each in [first, second, *posted]} == {"succeeded"}
    assert {headers["webhook-id"] for _, headers, _ in sink.posts} == {each["id"] for each in posted}
    assert TOKEN not in json.dumps([system.get(f"/runs/{each['id']}") for each in posted])
    assert caplog.text
    assert TOKEN not in caplog.text


def test_mail_and_webhook_show_the_description_of_the_task(system, box, sink):
    description = "Runbook: https://wiki.example/ledger"
    system.create(target="debug.fail", description=description)
    system.run_until(lambda: box.mails and sink.posts, within=30, step=2)
    assert f"  about  {description}" in box.mails[0][1].get_content()
    assert verified(sink.posts[0])["data"]["incidents"][0]["description"] == description


def test_clients_can_neither_change_nor_send_notifications(system, box):
    system.create(target="debug.fail")
    system.run_until(lambda: box.mails, step=2)
    address = f"/api/v1/tasks/{system_task(system, 'punctual.email')['id']}"
    responses = [
        system.client.post(f"{address}/run", json={"kwargs": {"to": "everybody@example.com"}}),
        system.client.patch(address, json={"kwargs": {}}),
        system.client.delete(address),
    ]
    assert {response.status_code for response in responses} == {403}
    notification = {"target": "punctual.email", "schedule": {"type": "now"}, "kwargs": {"to": "everybody@example.com"}}
    assert system.client.post("/api/v1/tasks", json=notification).status_code == 422


def test_the_webhook_reports_late_runs_while_no_worker_is_alive(system, sink):
    system.worker.stop()
    task = system.create(name="unattended")
    [post] = system.run_until(lambda: sink.posts, within=90, step=2.5)
    incidents = verified(post)["data"]["incidents"]
    assert [(each["task_id"], each["kind"]) for each in incidents] == [(task["id"], "late")]
    [sender] = system.runs(system_task(system, "punctual.webhook"))
    assert (sender["state"], sender["attempt"]) == ("succeeded", 1)
    assert sender["worker"].startswith("celerybeat-")
    system.add_worker()
    assert system.ended(task)[0]["state"] == "succeeded"
    assert len(sink.posts) == 1, "the message that waited for a worker is ignored"

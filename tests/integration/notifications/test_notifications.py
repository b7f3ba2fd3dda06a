"""Notifications about incidents: their recipients, their time, and that each is sent once. Workers are simulated."""

import json
from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta
from uuid import uuid4

import pytest
from sqlalchemy import literal_column, select, update
from support import executor
from support.past_runs import add, past_run

from app import db, settings
from app.enums import IncidentKind, NodeKind, Reason, RunState
from app.messages import EMAIL, WEBHOOK, RunReference
from app.models import Incident, Run, Task
from app.monitoring import causes, incidents, nodes
from app.monitoring.incidents import Problem
from app.notifications import digest, sender, text
from app.tasks.system.system_tasks import register

MAIL = {"PUNCTUAL_SMTP_URL": "smtp://mail", "PUNCTUAL_MAIL_FROM": "punctual@example.com"}
USUAL = MAIL | {"PUNCTUAL_NOTIFY_EMAIL": "ops@example.com", "PUNCTUAL_NOTIFY_WEBHOOK": "http://10.0.0.1/T0KEN"}
SOON = timedelta(seconds=5)


@pytest.fixture(autouse=True)
def configure(database, monkeypatch):
    """Return a function that changes the settings of this process."""

    def call(**arguments):
        for name, value in arguments.items():
            monkeypatch.setenv(name, value)
        settings.load.cache_clear()

    call(**USUAL)
    yield call
    monkeypatch.undo()
    settings.load.cache_clear()


@pytest.fixture(autouse=True)
def _worker(database):
    details = {"queues": ["default"], "processes": 2, "running": 0, "versions": {}}
    with db.statement() as session:
        nodes.announce(session, NodeKind.WORKER, "celery@a", timedelta(seconds=1), details)


def report(*tasks, kind=IncidentKind.FAILED, cause=None):
    with db.transaction() as session:
        now = db.now(session)
        problems = [
            Problem(task_id=task.id, run_id=uuid4(), slot=now, cause=cause and causes.Cause("host", cause))
            for task in tasks
        ]
        incidents.report(session, kind, problems)


def close_incidents(**filters):
    """Close incidents as the chore does."""
    with db.transaction() as session:
        now = db.now(session)
        closed = {
            "closed_at": now,
            "changed_at": now,
            "resolution": "recovered",
            "notify_pending": Incident.notified.is_distinct_from("nothing"),
        }
        session.execute(update(Incident).filter_by(**filters).values(closed))


def create_notifications(later=SOON):
    """Create the notifications that are due after some time. Return their content by channel and recipient."""
    with db.transaction() as session:
        messages = sender.create_notifications(session, db.now(session) + later)
    return {(message.target, message.kwargs.get("to")): message.kwargs["notice"] for message in messages}


def summarize(notice_by_recipient):
    """Return the last step and the number of tasks of each notification."""
    return {
        recipient: (notice["type"].partition(".")[2], notice["tasks"])
        for recipient, notice in notice_by_recipient.items()
    }


BY_MAIL, BY_WEBHOOK = (EMAIL, "ops@example.com"), (WEBHOOK, None)


def test_an_incident_causes_one_notification_per_channel_when_it_opens_and_when_it_closes(create):
    task = create()
    report(task)
    assert create_notifications(timedelta(0)) == {}  # it waits for further incidents
    assert summarize(create_notifications()) == {BY_MAIL: ("opened", 1), BY_WEBHOOK: ("opened", 1)}
    report(task)
    assert create_notifications(timedelta(hours=1)) == {}
    close_incidents()
    closing_messages = create_notifications(timedelta(minutes=1))
    assert summarize(closing_messages) == {BY_MAIL: ("closed", 1), BY_WEBHOOK: ("closed", 1)}
    assert create_notifications(timedelta(hours=1)) == {}
    with db.transaction() as session:
        notices = [run.kwargs["notice"] for run in session.scalars(select(Run))]
    [first] = {notice["id"] for notice in notices if notice["type"] == "incident.opened"}
    assert closing_messages[BY_MAIL]["answers"] == [first]


def test_several_beats_create_a_notification_once(create):
    report(create())
    with ThreadPoolExecutor() as pool:
        results = list(pool.map(lambda _: create_notifications(), range(4)))
    assert sum(map(len, results)) == 2


@pytest.mark.usefixtures("frozen_clock")
def test_many_incidents_share_a_notification_and_later_ones_wait(create):
    many = [create() for _ in range(30)]
    report(*many)
    report(*many[:10], kind=IncidentKind.MISSED)
    [notice, _] = create_notifications().values()
    assert (notice["tasks"], notice["total"], notice["kinds"]) == (30, 40, {"failed": 30, "missed": 10})
    assert len(notice["incidents"]) == 20
    report(create())
    assert create_notifications(timedelta(seconds=9)) == {}
    assert summarize(create_notifications(timedelta(seconds=16)))[BY_MAIL] == ("opened", 1)


def test_incidents_with_one_cause_are_all_counted_when_they_open_and_when_they_close(create):
    tasks = [create() for _ in range(27)]
    report(*tasks[:20], cause="Queue default is behind")
    opened = create_notifications()[BY_MAIL]
    assert opened["tasks"] == 20
    report(*tasks[20:], cause="Queue default is behind")
    assert summarize(create_notifications(timedelta(hours=1)))[BY_MAIL] == ("opened", 7)
    for task in tasks[1:]:
        close_incidents(task_id=task.id)
    assert summarize(create_notifications(timedelta(hours=2)))[BY_MAIL] == ("closed", 26)
    close_incidents(task_id=tasks[0].id)
    closed = create_notifications(timedelta(hours=3))[BY_MAIL]
    assert (closed["type"], closed["answers"]) == ("incident.closed", [opened["id"]])
    assert create_notifications(timedelta(hours=4)) == {}


def test_a_notification_has_the_reason_of_an_unusual_failure_among_many_with_one_cause(create):
    report(*[create() for _ in range(21)], cause="https://api.example.com answers 503")
    task = create()
    with db.transaction() as session:
        now = db.now(session)
        first, last = (past_run(now - timedelta(seconds=ago), RunState.FAILED, task_id=task.id) for ago in (60, 0))
        problem = Problem(task_id=task.id, run_id=last["id"], slot=first["scheduled_for"], last_slot=now, count=2)
        incidents.report(session, IncidentKind.FAILED, [problem])
    trace = 'Traceback (most recent call last):\n  File "/srv/shop/jobs.py", line 7, in nightly\nKeyError: 1\n'
    add([first, last | {"error": {"type": "KeyError", "message": "'total'", "traceback": trace}}])
    notice = create_notifications()[BY_MAIL]
    assert [incident["why"] for incident in notice["incidents"]] == [None] * 5 + ["KeyError: 'total'"]
    assert "/srv/shop/jobs.py, line 7, in nightly" in text.webhook_body(notice, "")["text"]


def test_an_incident_that_closed_immediately_causes_two_notifications(create):
    report(create())
    close_incidents()
    assert summarize(create_notifications())[BY_MAIL] == ("opened", 1)
    assert summarize(create_notifications(timedelta(minutes=1)))[BY_MAIL] == ("closed", 1)


def test_a_task_can_have_its_own_recipients_and_kinds_of_incidents(create):
    channels = {"on": ["failed"], "webhook": "https://example.com/hooks/0THER", "email": ["me@example.com"]}
    channels["channels"] = []
    own_task = create(notify=channels)
    late_only_task = create(notify={"on": ["late"], "webhook": None, "email": []})
    silent = create(notify={"on": []})
    report(own_task, late_only_task, silent)
    report(own_task, late_only_task, kind=IncidentKind.LATE)
    messages = create_notifications()
    assert summarize(messages) == {
        BY_MAIL: ("opened", 1),
        (EMAIL, "me@example.com"): ("opened", 1),
        BY_WEBHOOK: ("opened", 1),  # of two notifications by webhook, the last one counts here
    }
    assert messages[BY_MAIL]["kinds"] == {"late": 1}
    assert messages[EMAIL, "me@example.com"]["kinds"] == {"failed": 1}
    with db.transaction() as session:
        runs = list(session.scalars(select(Run).where(Run.target.in_([EMAIL, WEBHOOK]))))
        assert len(runs) == 4
        assert "0THER" not in str([run.kwargs for run in runs])
        assert "T0KEN" not in str([run.kwargs for run in runs])
        webhook_hash = digest.hash_recipients(channels["webhook"])
        assert webhook_hash in [run.kwargs["notice"].get("webhook") for run in runs]
        assert sender.current_webhook(session, webhook_hash, [late_only_task.id, own_task.id]) == channels["webhook"]
        session.execute(
            update(Task).where(Task.id == own_task.id).values(notify=channels | {"webhook": "https://else"})
        )
        assert sender.current_webhook(session, webhook_hash, [own_task.id]) is None
    close_incidents()
    messages = create_notifications(timedelta(minutes=1))
    # the end is only notified to recipients that were notified about the start
    assert summarize(messages)[BY_MAIL] == (
        "closed",
        1,
    )
    assert create_notifications(timedelta(hours=1)) == {}


def test_without_recipients_incidents_are_recorded_and_no_run_is_created(create, configure):
    configure(**dict.fromkeys(USUAL, ""))
    report(create())
    assert create_notifications() == {}
    configure(**USUAL)
    assert create_notifications(timedelta(hours=1)) == {}  # nor is it notified later
    with db.transaction() as session:
        assert session.scalars(select(Incident.notified)).all() == ["nothing"]
        assert session.scalars(select(Task).where(Task.target.like("punctual.%"))).all() == []


def test_a_notification_is_a_run_with_many_attempts_and_its_failure_causes_no_notification(
    create, caplog, monkeypatch, frozen_clock
):
    monkeypatch.setattr("random.random", lambda: 0.5)  # jitter chooses any delay up to 15 minutes
    report(create())
    create_notifications()
    with db.transaction() as session:
        tasks_made = session.scalars(select(Task).where(Task.target.in_([EMAIL, WEBHOOK]))).all()
        assert {(task.name, task.state, task.next_run_at) for task in tasks_made} == {
            ("punctual.email.default", "completed", None),
            ("punctual.webhook.default", "completed", None),
        }
        run = session.scalars(select(Run).where(Run.target == EMAIL)).one()
        session.execute(update(Run).values(state="running", attempt=59))
    reference = RunReference(task=run.task_id, run=run.id, slot=run.scheduled_for, attempt=59)
    error = {"type": "DeliveryFailed", "message": "away", "traceback": None}
    with db.transaction() as session:
        assert executor.fail(session, reference, Reason.ERROR, error) == RunState.RETRYING
        stored_run = session.scalars(select(Run).where(Run.id == run.id)).one()
        assert stored_run.retry_at - db.now(session) == timedelta(minutes=7.5)
        session.execute(update(Run).values(state="running", attempt=60))
        last = RunReference(task=run.task_id, run=run.id, slot=run.scheduled_for, attempt=60)
        assert executor.fail(session, last, Reason.ERROR, error) == RunState.FAILED
    assert "punctual.email.default failed, no attempts left" in caplog.text
    assert create_notifications(timedelta(hours=1)) == {}


def test_a_restricted_key_does_not_see_notifications_because_they_name_other_tasks(client, app, create):
    report(create(queue="default"))
    create_notifications()
    key = client.post("/api/v1/keys", json={"name": "a", "role": "viewer", "queues": ["default"]}).json
    confined = app.test_client()
    confined.environ_base["HTTP_AUTHORIZATION"] = f"Bearer {key['key']}"
    [task] = client.get(f"/api/v1/tasks?target={EMAIL}").json["items"]
    for api_client, number in ((client, 1), (confined, 0)):
        for address in (f"/api/v1/runs?task_id={task['id']}", f"/api/v1/tasks?target={EMAIL}"):
            assert len(api_client.get(address).json["items"]) == number


@pytest.mark.parametrize(
    ("notify", "problem"),
    [
        ({"on": ["often"]}, {"on": {"0": ["Must be one of: failed, late, missed, paused."]}}),
        ({"on": ["late", "late"]}, {"on": ["Must not contain duplicates."]}),
        ({"webhook": "ftp://example.com"}, {"webhook": [None]}),
        ({"webhook": "https://user:pw@example.com/"}, {"webhook": [None]}),
        ({"webhook": "https://[::1/"}, {"webhook": [None]}),
        ({"webhook": "https://example.com:99999/"}, {"webhook": [None]}),
        ({"email": ["me@example.com\nBcc: you@example.com"]}, {"email": {"0": [None]}}),
        ({"remind_after": -1}, {"remind_after": [None]}),
        ({"remind_after": "daily"}, {"remind_after": [None]}),
        ({"sms": "1"}, {"sms": ["Unknown field."]}),
        ("me@example.com", None),
    ],
)
def test_each_invalid_field_of_notify_is_named(client, notify, problem):
    body = {"target": "debug.echo", "schedule": {"type": "interval", "every": 60}, "notify": notify}
    answer = client.post("/api/v1/tasks", json=body)
    assert answer.status_code == 422, answer.text
    problems = answer.json["errors"]["notify"]
    assert problems if problem is None else shape(problems) == shape(problem)


PRIVATE = [
    "http://127.0.0.1:8080/hook",
    "https://10.1.2.3/",
    "http://[::1]/",
    "http://[::ffff:10.0.0.1]/",
    "http://0x7f000001/",
    "http://2130706433/",
    "http://localhost:9000/",
    "http://hooks.localhost./",
    "http://receiver:8080/",
    "http://metadata.google.internal/",
]


@pytest.mark.parametrize("webhook", PRIVATE)
def test_a_webhook_with_a_private_address_is_rejected_when_the_task_is_saved(client, configure, webhook):
    configure(PUNCTUAL_HTTP_ALLOW_PRIVATE="off")
    body = {"target": "debug.echo", "schedule": {"type": "interval", "every": 60}}
    task = client.post("/api/v1/tasks", json=body).json
    refused = [
        client.post("/api/v1/tasks", json=body | {"notify": {"webhook": webhook}}),
        client.patch(f"/api/v1/tasks/{task['id']}", json={"notify": {"webhook": webhook}}),
    ]
    for answer in refused:
        assert answer.status_code == 422, answer.text
        [problem] = answer.json["errors"]["notify"]["webhook"]
        assert "PUNCTUAL_HTTP_ALLOW_PRIVATE" in problem
    configure(PUNCTUAL_HTTP_ALLOW_PRIVATE="on")
    assert client.post("/api/v1/tasks", json=body | {"notify": {"webhook": webhook}}).status_code == 201


def shape(value):
    return {key: shape(inner) for key, inner in value.items()} if isinstance(value, dict) else len(value)


def test_an_email_address_is_rejected_if_no_mail_server_is_configured(client, configure):
    configure(**dict.fromkeys(USUAL, ""))
    body = {"target": "debug.echo", "schedule": {"type": "interval", "every": 60}, "notify": {"email": ["a@b.c"]}}
    problems = client.post("/api/v1/tasks", json=body).json["errors"]
    assert problems == {
        "notify": {
            "email": [
                (
                    "Mails are not configured. Set PUNCTUAL_MAIL_FROM and PUNCTUAL_SMTP_URL first."
                    " On a single server, run"
                    " `punctual config set PUNCTUAL_MAIL_FROM=ADDRESS && punctual config set PUNCTUAL_SMTP_URL"
                    " && punctual reload`."
                )
            ]
        }
    }


def test_notify_gets_defaults_is_merged_and_is_exported(client, register):
    task = register(name="mine", notify={"email": ["me@example.com"]})
    every = ["failed", "late", "missed", "paused"]
    added = {"runs": "none", "slow_after": None}
    assert task["notify"] == {
        "on": every,
        "webhook": None,
        "email": ["me@example.com"],
        "channels": [],
        "after_failures": 1,
        "remind_after": None,
        **added,
    }
    change = {"notify": {"on": ["failed"], "webhook": "https://example.com/h"}}
    changed = client.patch(f"/api/v1/tasks/{task['id']}", json=change).json
    assert changed["notify"] == {
        "on": ["failed"],
        "webhook": "https://example.com/h",
        "email": ["me@example.com"],
        "channels": [],
        "after_failures": 1,
        "remind_after": None,
        **added,
    }
    exported = json.loads(client.get("/api/v1/tasks/export").text)["notify"]
    assert exported | added == changed["notify"] | {"webhook": "https://example.com/***"}
    noted = client.get("/api/v1/audit?action=change").json["items"][0]
    assert noted["before"] == {"notify": {name: value for name, value in task["notify"].items() if name not in added}}
    assert client.patch(f"/api/v1/tasks/{task['id']}", json={"notify": None}).json["notify"] is None


def test_remind_after_takes_a_duration_and_is_exported_and_restored(client, register):
    task = register(name="mine", notify={"remind_after": "4h"})
    exported = json.loads(client.get("/api/v1/tasks/export").text)
    assert task["notify"]["remind_after"] == exported["notify"]["remind_after"] == 4 * 3600
    address = f"/api/v1/tasks/{task['id']}"
    assert client.patch(address, json={"notify": exported["notify"]}).json["notify"] == task["notify"]
    assert client.patch(address, json={"notify": {"remind_after": 0}}).json["notify"]["remind_after"] == 0
    [earlier] = client.get(f"{address}/versions").json["items"]
    assert client.post(f"{address}/restore", json={"version": earlier["version"]}).json["notify"] == task["notify"]


def test_an_equal_body_does_not_change_a_task_that_was_stored_without_remind_after(client):
    body = {"target": "debug.echo", "schedule": {"type": "once", "in": 600}, "notify": {"email": ["me@example.com"]}}
    body["schedule"] = client.put("/api/v1/tasks/by-name/old", json=body).json["schedule"]
    with db.transaction() as session:
        session.execute(update(Task).values(notify=Task.notify.op("-")(literal_column("'remind_after'"))))
    assert client.put("/api/v1/tasks/by-name/old", json=body).json["version"] == 1


def test_a_system_task_is_created_once(create):
    with db.transaction() as session:
        now = db.now(session)
        values = {"target": EMAIL, "schedule": {"type": "now"}, "has_slots": False}
        assert register(session, now, "punctual.email.x", **values) == register(
            session, now, "punctual.email.x", **values
        )

"""Notifications about incidents: their recipients, time, content and text."""

import json
from datetime import UTC, datetime, timedelta
from email import message_from_bytes
from email.policy import default
from itertools import pairwise
from types import SimpleNamespace
from uuid import UUID

import pytest

from app.enums import DEFAULT_SUBJECTS, Notified
from app.monitoring import slow_runs
from app.notifications import digest
from app.notifications import text as notification_text
from app.notifications.digest import RecentNotifications
from app.notifications.transports import mail
from app.settings import Settings

NOW = datetime(2026, 11, 28, 3, 0, tzinfo=UTC)
REQUIRED_SETTINGS = {"DATABASE_URL": "postgresql+psycopg://d", "REDIS_URL": "redis://r", "BROKER_URL": "redis://b"}
PAGES = "https://punctual.example.com"
SECRET = "https://hooks.example.com/T0KEN"


def settings(**changed):
    return Settings.read(REQUIRED_SETTINGS | changed)


def row(n=1, kind="failed", **changed):
    defaults = {
        "id": UUID(int=n),
        "task_id": UUID(int=n),
        "task_name": f"task-{n}",
        "kind": kind,
        "subject": DEFAULT_SUBJECTS[kind],
        "run_id": UUID(int=100 + n),
        "scheduled_for": NOW - timedelta(minutes=1),
        "timezone": "UTC",
        "description": "",
        "note": None,
        "remedy": None,
        "cause": None,
        "occurrences": 1,
        "reopened": 0,
        "opened_at": NOW + timedelta(milliseconds=n),
        "closed_at": None,
        "notified_by": None,
    }
    return SimpleNamespace(**defaults | changed)


def compose(*rows, notified=Notified.OPENED, errors=None):
    notice = digest.compose("default", notified, "7e57", NOW, rows, errors or {})
    return json.loads(json.dumps(notice))  # the arguments of a run are stored as JSON


@pytest.mark.parametrize(
    ("notified", "is_open", "is_wanted", "step"),
    [
        (None, True, True, "opened"),
        (None, False, True, "opened"),  # closed before it was notified: both notifications follow
        (None, True, False, "nothing"),
        ("opened", True, True, None),
        ("opened", False, True, "closed"),
        ("opened", False, False, "closed"),  # who was notified about the start is also notified about the end
        ("closed", False, True, None),
        ("closed", True, True, "opened"),
        ("nothing", True, True, None),
        ("nothing", False, True, None),
    ],
)
def test_the_next_notification_depends_on_the_last_one_and_on_the_state_of_the_incident(
    notified, is_open, is_wanted, step
):
    assert digest.next_step(notified, is_open=is_open, is_wanted=is_wanted) == step


def test_a_task_that_fails_and_recovers_for_hours_causes_four_notifications():
    """From the second time on, `incidents` closes an incident only after some time without a problem."""
    notified, steps = None, []
    for is_open in [True, False, *[True] * 100, False]:
        step = digest.next_step(notified, is_open=is_open, is_wanted=True)
        notified, steps = step or notified, [*steps, step] if step else steps
    assert steps == ["opened", "closed", "opened", "closed"]


def test_incidents_within_seconds_share_a_notification_and_none_waits_for_five_minutes():
    assert not digest.is_due(NOW, NOW - timedelta(seconds=4), RecentNotifications())
    assert digest.is_due(NOW, NOW - timedelta(seconds=5), RecentNotifications())
    future = NOW + timedelta(days=400)  # the last notification was sent while the clock was wrong
    assert digest.is_due(NOW, future, RecentNotifications(count=1, last_at=future))
    sent_at = []
    for second in range(3600):  # an incident opens each second for an hour
        now = NOW + timedelta(seconds=second)
        recent = [at for at in sent_at if at > now - digest.HISTORY]
        if digest.is_due(
            now, max([NOW, *sent_at]), RecentNotifications(count=len(recent), last_at=max(recent, default=None))
        ):
            sent_at.append(now)
    assert len(sent_at) <= 20
    assert max(later - earlier for earlier, later in pairwise(sent_at)) == timedelta(minutes=4)


def test_an_incident_that_a_notification_left_out_does_not_wait_again():
    assert digest.is_due(NOW, NOW - digest.MAX_DELAY, RecentNotifications(count=9, last_at=NOW))


def test_recipients_come_from_the_task_or_else_from_the_settings():
    config = settings(
        PUNCTUAL_NOTIFY_WEBHOOK=SECRET,
        PUNCTUAL_NOTIFY_EMAIL="ops@example.com",
        PUNCTUAL_NOTIFY_ON="failed,paused",
        PUNCTUAL_SMTP_URL="smtp://mail",
        PUNCTUAL_MAIL_FROM="punctual@example.com",
    )
    default_audience = digest.audience(None, config)
    assert (default_audience.key, default_audience.webhook, default_audience.email) == (
        "default",
        "default",
        ("ops@example.com",),
    )
    other_kinds = {"on": ["late"], "webhook": None, "email": [], "channels": []}
    assert digest.audience(other_kinds, config) == default_audience
    own_recipients = {"on": ["late"], "webhook": SECRET, "email": [], "channels": []}
    own_audience = digest.audience(own_recipients, config)
    assert (own_audience.webhook, own_audience.email) == (digest.hash_recipients(SECRET), ())
    assert own_audience.key != digest.audience(own_recipients | {"webhook": SECRET + "2"}, config).key
    assert "T0KEN" not in own_audience.key + own_audience.webhook
    with_email = digest.audience(own_recipients | {"email": ["me@example.com"]}, config)
    assert (with_email.webhook, with_email.key == own_audience.key) == (own_audience.webhook, False)
    assert [digest.wants_kind(None, kind, config) for kind in ("failed", "late")] == [True, False]
    assert [digest.wants_kind(other_kinds, kind, config) for kind in ("failed", "late")] == [False, True]
    assert digest.audience(None, settings()).is_empty


@pytest.mark.parametrize(
    ("notify", "kinds", "email"),
    [
        ({"runs": "all", "email": ["a@example.com"]}, "failed", ("a@example.com", "ops@example.com")),
        ({"runs": "all", "email": ["Ops@example.com"]}, "failed", ("ops@example.com",)),
        ({"runs": "all", "channels": ["chat"]}, "failed", ("ops@example.com",)),
        ({"runs": "all", "channels": ["chat"]}, ",", ()),
        ({"runs": "all", "channels": ["chat", "pager"]}, "failed", ()),
        ({"runs": "all", "webhook": SECRET}, "failed", ()),
        ({"email": ["a@example.com"]}, "failed", ("a@example.com",)),
    ],
)
def test_only_the_readers_of_output_do_not_replace_the_default_contacts(notify, kinds, email):
    config = settings(
        PUNCTUAL_NOTIFY_EMAIL="ops@example.com",
        PUNCTUAL_NOTIFY_ON=kinds,
        PUNCTUAL_SMTP_URL="smtp://mail",
        PUNCTUAL_MAIL_FROM="punctual@example.com",
        PUNCTUAL_CHANNEL_CHAT="json://chat.example.com",
        PUNCTUAL_CHANNEL_PAGER="pagerduty://key@unused",
    )
    assert digest.audience({"webhook": None, "email": [], "channels": []} | notify, config).email == email


def test_a_notification_about_a_thousand_incidents_lists_twenty():
    rows = [row(n, kind) for n in range(1204) for kind in (("late", "missed") if n < 800 else ("late",))]
    notice = compose(*rows)
    assert (notice["tasks"], notice["total"], notice["kinds"]) == (1204, 2004, {"late": 1204, "missed": 800})
    assert len(notice["incidents"]) == 20
    assert len(json.dumps(notice)) < 16_000
    assert notification_text.mail_subject(notice) == "[Punctual] 1,204 tasks: 1,204 late, 800 missed"
    text = notification_text.mail_text(notice, PAGES)
    assert "task-0: " in text
    assert "And 1,984 more." in text
    for incident in rows:
        incident.closed_at = NOW
    assert (
        notification_text.mail_subject(compose(*rows, notified=Notified.CLOSED)) == "[Punctual] 1,204 tasks recovered"
    )


def test_tasks_with_the_same_cause_are_listed_together_after_failed_ones():
    late_incidents = [row(n, "late", cause="Queue default is behind") for n in range(27)]
    assert (
        notification_text.mail_subject(compose(*late_incidents))
        == "[Punctual] 27 tasks are late: Queue default is behind"
    )
    notice = compose(*late_incidents, row(99))
    assert [each["task_name"] for each in notice["incidents"]] == ["task-99", *(f"task-{n}" for n in range(5))]
    text = notification_text.mail_text(notice, PAGES)
    assert "27 tasks are late: Queue default is behind" in text
    assert "task-0, task-1, task-2, task-3, task-4 and 22 more" in text
    assert "And " not in text


@pytest.mark.parametrize(("count", "title"), [(1, "task-0 recovered"), (27, "27 tasks recovered")])
def test_a_recovery_names_its_cause_only_as_past(count, title):
    rows = [row(n, cause="example.com answers 503", closed_at=NOW, occurrences=9) for n in range(count)]
    message = notification_text.chat_message(compose(*rows, notified=Notified.CLOSED), PAGES)
    [body] = message.bodies
    assert message.title == title
    assert [line for line in body.splitlines() if "503" in line] == ["Was: example.com answers 503"]
    assert [word for word in ("failed", "Since", "/runs/") if word in body] == []


@pytest.mark.parametrize(("zone", "time"), [("Europe/Berlin", "04:00:00 CET"), ("Mars/Base", "03:00:00 UTC")])
def test_times_are_in_the_zone_of_the_schedule(zone, time):
    assert f"since  Sat 2026-11-28 {time}\n" in notification_text.mail_text(compose(row(timezone=zone)), PAGES)


@pytest.mark.parametrize(
    ("incident", "notified", "subject"),
    [
        (row(), Notified.OPENED, "task-1 failed"),
        (row(reopened=2), Notified.OPENED, "task-1 failed again"),
        (row(kind="late"), Notified.OPENED, "task-1 is late"),
        (row(kind="missed"), Notified.OPENED, "task-1 missed a run"),
        (row(kind="missed", occurrences=1204), Notified.OPENED, "task-1 missed 1,204 runs"),
        (row(kind="paused"), Notified.OPENED, "task-1 is paused"),
        (row(kind="paused", subject="disk", task_name="punctual.disk"), Notified.OPENED, "punctual.disk has a problem"),
        (row(closed_at=NOW), Notified.CLOSED, "task-1 recovered"),
    ],
)
def test_the_subject_describes_the_problem(incident, notified, subject):
    assert notification_text.mail_subject(compose(incident, notified=notified)) == f"[Punctual] {subject}"


def compose_mail(notice, to="ops@example.com"):
    return message_from_bytes(mail.compose(notice, "punctual@example.com", to, PAGES).as_bytes(), policy=default)


def test_a_mail_contains_the_error_without_secrets_and_links_to_the_pages():
    error = {"type": "UnexpectedStatus", "message": "POST https://u:pw@example.com/?token=s3cret answered 500"}
    mail = compose_mail(compose(row(), errors={UUID(int=101): error}))
    text = mail.get_content()
    assert "UnexpectedStatus: POST https://***@example.com/?token=*** answered 500" in text
    assert f"{PAGES}/runs/{UUID(int=101)}" in text
    assert f"{PAGES}/tasks/{UUID(int=1)}" in text
    assert (mail["To"], mail["From"]) == ("ops@example.com", "Punctual <punctual@example.com>")
    assert (mail["Message-ID"], mail["Auto-Submitted"]) == ("<7e57@example.com>", "auto-generated")


def test_the_mail_about_the_end_of_an_incident_is_a_reply_to_the_first_mail():
    mail = compose_mail(compose(row(closed_at=NOW, notified_by=UUID(int=9)), notified=Notified.CLOSED))
    assert mail["References"] == mail["In-Reply-To"] == f"<{UUID(int=9)}@example.com>"


@pytest.mark.parametrize(
    "name",
    [
        "x\r\nBcc: everybody@example.com",
        "x\n\nbody",
        "x\rTo: a@b",
        "x\u2028Bcc: a@b",
        "x\u202egnihtyna",
        "é" * 200,
        "\x1b]0;x\x07",
    ],
)
def test_the_name_of_a_task_cannot_add_or_break_headers(name):
    mail = compose_mail(compose(row(task_name=name)))
    assert set(mail.keys()) <= {
        "From", "To", "Subject", "Date", "Message-ID", "Auto-Submitted", "X-Auto-Response-Suppress", "Content-Type",
        "Content-Transfer-Encoding", "MIME-Version",
    }  # fmt: skip
    assert mail["Subject"].isprintable()
    assert len(mail["Subject"]) < 160
    assert all(line.isprintable() for line in mail.get_content().splitlines())


@pytest.mark.parametrize(
    ("notify", "why"),
    [({"slow_after": 1800}, "A run takes longer than 0:30:00.\n"), (None, "A run takes too long.\n")],
    ids=["with a limit", "after the limit was removed"],
)
def test_the_mails_about_a_slow_run_name_no_field(notify, why):
    notice = compose(row(kind="late", subject="slow_run", note=slow_runs.NOTE, notify=notify))
    opened = notification_text.mail_text(notice, "")
    closed = notification_text.mail_text(notice | {"type": "incident.closed"}, "")
    assert why in opened
    assert "slow_after" not in opened + closed


def test_a_problem_of_the_system_is_listed_first_and_counts_as_no_task():
    broker = row(99, kind="paused", subject="broker", task_name="punctual.broker")
    notice = compose(*map(row, range(30)), broker)
    assert notice["incidents"][0]["task_name"] == "punctual.broker"
    assert notification_text.mail_subject(notice) == "[Punctual] 1 problem of Punctual, and 30 tasks: 30 failed"


def test_the_body_of_a_webhook_has_the_documented_form():
    body = notification_text.webhook_body(compose(row()), "")
    assert body.pop("text").startswith("task-1 failed\ntask-1: a run failed and no attempt is left\nSince: Sat ")
    assert body == {
        "type": "incident.opened",
        "timestamp": "2026-11-28T03:00:00.000Z",
        "data": {
            "id": "7e57",
            "tasks": 1,
            "total": 1,
            "kinds": {"failed": 1},
            "incidents": [
                {
                    "id": str(UUID(int=1)),
                    "kind": "failed",
                    "subject": "failed_run",
                    "task_id": str(UUID(int=1)),
                    "task_name": "task-1",
                    "description": "",
                    "run_id": str(UUID(int=101)),
                    "scheduled_for": "2026-11-28T02:59:00.000Z",
                    "opened_at": "2026-11-28T03:00:00.001Z",
                    "closed_at": None,
                    "timezone": "UTC",
                    "occurrences": 1,
                    "reopened": 0,
                    "cause": None,
                    "same_cause": 1,
                    "why": None,
                    "where": None,
                    "task_url": None,
                    "run_url": None,
                }
            ],
        },
    }


def test_a_name_is_not_decoded_in_the_subject():
    message = mail.compose(compose(row(task_name="=?utf-8?b?aGVsbG8=?=")), "a@example.com", "b@example.com", PAGES)
    assert "?utf-8?b?aGVsbG8" in message["Subject"]

"""The description of a task in notifications: its links stay whole, and its text stays text."""

from datetime import UTC, datetime
from types import SimpleNamespace
from uuid import uuid4

import pytest

from app import links
from app.enums import Notified
from app.notifications import digest, text

NOW = datetime(2027, 1, 4, tzinfo=UTC)
RUNBOOK = "https://wiki.example/~ops/_ledger?key=PAY&step=2#month_end"


def notice(*descriptions, step=Notified.OPENED):
    empty = dict.fromkeys(("run_id", "scheduled_for", "closed_at", "note", "remedy", "notified_by"))
    same = {"kind": "failed", "opened_at": NOW, "timezone": "UTC", "occurrences": 1, "reopened": 0, "cause": "down"}
    same["subject"] = "failed_run"
    rows = [
        SimpleNamespace(id=uuid4(), task_id=uuid4(), task_name=f"task{number}", description=each, **empty, **same)
        for number, each in enumerate(descriptions)
    ]
    return digest.compose("default", step, "id", NOW, rows, {})


@pytest.mark.parametrize(
    ("written", "found"),
    [
        (f"See {RUNBOOK}.", [RUNBOOK]),
        (f"[runbook]({RUNBOOK}), or <{RUNBOOK}>", [RUNBOOK, RUNBOOK]),
        ("(Runbook:https://a.example/Pay_(EU))", ["https://a.example/Pay_(EU)"]),
        ('https://a.example/"onclick="x', ["https://a.example/"]),
        ("javascript:alert(1) https://", []),
    ],
)
def test_links_are_found_without_the_signs_around_them(written, found):
    parts = list(links.split(written))
    assert [part.text for part in parts if part.is_link] == found
    assert "".join(part.text for part in parts) == written


@pytest.mark.parametrize("words", [0, 58, 59, 60, 61, 350])
def test_the_link_stays_whole_wherever_the_description_is_cut(words):
    sent = notice(f"{'word ' * words}\n{RUNBOOK}")
    body = text.webhook_body(sent, "")
    [incident] = body["data"]["incidents"]
    for message in (text.mail_text(sent, ""), body["text"], incident["description"]):
        assert RUNBOOK in message.split()
    assert f"]({RUNBOOK})" in text.markdown_message(sent, "").bodies[0]
    assert len(incident["description"]) <= digest.MAX_DESCRIPTION + len(f" … {RUNBOOK}")


def test_a_description_forms_no_mention_disguised_link_or_further_line():
    sent = notice("@everyone <!here>\nRun: [bank](https://a.example/@here) !https://u:password1@b.example/i.png")
    plain, markdown = text.chat_message(sent, "").bodies[0], text.markdown_message(sent, "").bodies[0]
    for message in (plain, markdown):
        assert "https://a.example/%40here" in message
        assert not any(each in message for each in ("@everyone", "@here", "<!", "\nRun", "bank](", "![", "password1"))


def test_tasks_with_one_cause_show_each_description_once():
    assert text.chat_message(notice("Call Ops.", "Call Ops."), "").bodies[0].endswith("task1\nAbout: Call Ops.")
    mixed = text.chat_message(notice("Call Ops.", "", "Wait.", "Call Ops."), "").bodies[0]
    assert mixed.endswith("\nAbout: task0, task3: Call Ops.\nAbout: task2: Wait.")


def test_a_service_with_a_limit_loses_the_description_first():
    whole, shorter = text.chat_message(notice("Call Ops."), "https://pages.example").bodies
    assert whole == f"{shorter}\nAbout: Call Ops."


def test_a_recovery_shows_no_description():
    assert "about" not in text.mail_text(notice("Call Ops.", step=Notified.CLOSED), "")

"""Mailed output and alerts share the budget of a mail provider. Judged at a real mail server."""

import pytest
from support import receivers

LIMIT = "/limits/mailed-output"
QUOTA = "550 5.4.5 Daily user sending limit exceeded"
HOUR = 3600

thorough = pytest.mark.thorough


@pytest.fixture
def system_settings(box):
    return {
        "PUNCTUAL_HTTP_ALLOW_PRIVATE": "on",
        "PUNCTUAL_NOTIFY_EMAIL": "ops@example.com",
        "PUNCTUAL_SMTP_URL": f"smtp://127.0.0.1:{box.port}",
        "PUNCTUAL_MAIL_FROM": "punctual@example.com",
    }


def report(system, count, **notify):
    notify |= {"runs": "all"}
    system.ended(*(system.create(target="debug.echo", notify=notify, shard=number) for number in range(count)))
    system.run_for(3)


def limit_to_one_in(system, seconds):
    system.call("PUT", LIMIT, json={"per_second": 1 / seconds})


@pytest.mark.parametrize("shard_count", [1, pytest.param(2, marks=pytest.mark.slow)])
def test_the_limit_holds_mailed_output_but_no_alert(system, box):
    limit_to_one_in(system, 20)
    report(system, 4)
    assert len(box.mails) == 1
    system.create(name="backup", target="debug.fail")
    system.run_until(lambda: len(box.mails) == 2)
    assert box.mails[1][1]["Subject"] == "[Punctual] backup failed"
    for count in (3, 4, 5):
        system.run_for(20, step=2)
        assert len(box.mails) == count
    assert [each["task_name"] for each in system.get("/incidents")["items"]] == ["backup"]


@thorough
def test_the_limit_applies_from_its_creation_to_its_deletion(system, box):
    report(system, 2)
    assert len(box.mails) == 2
    limit_to_one_in(system, 100)
    report(system, 3)
    assert len(box.mails) == 3
    system.call("DELETE", LIMIT)
    system.run_until(lambda: len(box.mails) == 5, within=2)
    report(system, 2)
    assert len(box.mails) == 7
    [sender] = system.get("/tasks", target="punctual.email")["items"]
    assert [run["limit"] for run in system.runs(sender)] == [None] * 2 + ["mailed-output"] * 3 + [None] * 2


@thorough
def test_refused_mails_wait_for_a_limit_that_is_created_later(system, box):
    box.refusals = ["451 4.4.2 Message submission rate exceeded"] * 100
    report(system, 3)
    assert "mailed-output" in system.get("/notifications")["items"][0]["error"]
    limit_to_one_in(system, 100)
    box.refusals = []
    system.run_for(40, step=2)
    assert len(box.mails) == 1


@thorough
def test_the_limit_does_not_hold_a_webhook(system):
    limit_to_one_in(system, 100)
    with receivers.sink() as sink:
        report(system, 3, webhook=sink.url)
        assert len(sink.posts) == 3


@thorough
def test_mails_that_wait_for_days_are_neither_late_nor_dropped(system, box):
    limit_to_one_in(system, 100)
    report(system, 4)
    system.advance(48 * HOUR)
    system.run_for(30, step=2)
    assert len(box.mails) == 2
    assert {queue["waiting"] for queue in system.get("/cluster")["queues"]} == {0}
    system.call("DELETE", LIMIT)
    system.run_for(30, step=2)
    assert len(box.mails) == 4
    assert system.get("/incidents")["items"] == []


@pytest.mark.slow
def test_an_alert_outlasts_a_daily_quota(system, box):
    box.refusals = [QUOTA] * 1000
    system.create(name="backup", target="debug.fail")
    system.run_until(lambda: len(box.refusals) <= 998, within=30)
    for _ in range(25 * 12):
        system.advance(HOUR / 12)
        system.settle()
    box.refusals = []
    system.run_until(lambda: box.mails, within=HOUR, step=300)
    assert box.mails[0][1]["Subject"] == "[Punctual] backup failed"

"""Each failure is notified, also after pauses, deletions and failures of other tasks with the same cause."""

import json
import random
import socket
from collections import Counter
from datetime import datetime

import pytest
from support import receivers

from app.notifications import digest

YEARLY = {"type": "interval", "every": 365 * 24 * 3600}
FIVE_MINUTES = 300
HOUR = 3600
DAY = 24 * HOUR


@pytest.fixture
def host():
    """The server that all tasks call."""
    with receivers.sink() as server:
        yield server


@pytest.fixture
def system_settings(sink, box):
    return {
        "PUNCTUAL_HTTP_ALLOW_PRIVATE": "on",
        "PUNCTUAL_NOTIFY_WEBHOOK": sink.url,
        "PUNCTUAL_SMTP_URL": f"smtp://127.0.0.1:{box.port}",
        "PUNCTUAL_MAIL_FROM": "punctual@example.com",
    }


class Team:
    """The users of a system, whose tasks call one host."""

    def __init__(self, system, host, sink):
        self.system = system
        self.host = host
        self.sink = sink

    def create(self, name, **fields):
        call = {"method": "POST", "url": f"{self.host.url}/{name}"}
        return self.system.create(name=name, target="http.request", kwargs=call, schedule=YEARLY, **fields)

    def run(self, task, status):
        self.host.statuses = [status]
        self.system.advance(1)
        self.act(task, "run")
        self.system.ended(task)

    def act(self, task, action):
        if action == "delete":
            return self.system.call("DELETE", f"/tasks/{task['id']}")
        return self.system.post(f"/tasks/{task['id']}/{action}")

    def wait(self, seconds):
        """Let time pass in one jump, and give the chores two turns after it."""
        self.system.advance(seconds)
        self.system.run_for(2, step=2)

    def health(self, task):
        return self.system.get(f"/tasks/{task['id']}")["health"]

    def bodies(self):
        return [json.loads(body) for _, _, body in self.sink.posts]

    def headlines(self):
        return [body["text"].partition("\n")[0] for body in self.bodies()]


@pytest.fixture
def team(system, host, sink):
    return Team(system, host, sink)


@pytest.mark.slow
def test_an_old_incident_of_a_paused_task_silences_neither_a_failure_nor_a_recovery(team, system, browser):
    ledger = team.create("ledger")
    team.run(ledger, 500)
    team.wait(10)
    team.act(ledger, "pause")
    team.wait(HOUR)
    sync = team.create("sync")
    team.run(sync, 500)
    assert "default webhook</span>. No message yet for 1 task" in browser.get("/").text
    team.wait(10)
    assert "No message yet" not in browser.get("/").text
    [incident] = system.get("/incidents", task_id=sync["id"])["items"]
    [delivery] = incident["deliveries"]
    assert delivery["created_at"] > incident["opened_at"]
    team.run(sync, 204)
    team.wait(10)
    team.wait(30)
    assert team.headlines() == ["ledger failed", "sync failed", "sync recovered"]


def test_tasks_whose_host_refuses_connections_share_a_cause(team, system):
    with socket.socket() as refusing:
        refusing.bind(("127.0.0.1", 0))
        address = "{}:{}".format(*refusing.getsockname())
        system.ended(*(system.create(target="http.request", kwargs={"url": f"http://{address}/{n}"}) for n in "ab"))
    team.wait(10)
    assert team.headlines() == [f"2 tasks failed: {address} cannot be reached"]


def test_a_reopened_incident_does_not_show_the_delivery_of_its_first_failure(team, system):
    task = team.create("sync")
    for status in (500, 204):
        team.run(task, status)
        team.wait(10)
        team.wait(30)
    team.run(task, 500)
    assert system.get("/incidents")["items"][0]["deliveries"] == []
    team.wait(30)
    assert len(system.get("/incidents")["items"][0]["deliveries"]) == 1
    assert team.headlines() == ["sync failed", "sync recovered", "sync failed again"]


@pytest.mark.slow
@pytest.mark.parametrize("is_deleted", [False, True])
def test_a_task_that_fails_again_before_its_recovery_was_sent_is_notified(team, system, is_deleted):
    task = team.create("sync")
    team.run(task, 500)
    system.run_until(team.bodies)
    team.run(task, 204)
    system.run_for(2)
    team.run(task, 500)
    if is_deleted:
        team.act(task, "delete")
        system.run_for(2)
    team.wait(30)
    team.wait(60)
    assert team.headlines() == ["sync failed", "sync failed again"]


def test_a_task_that_fails_on_is_notified_once_it_has_contacts(team, system):
    task = team.create("sync", notify={"on": []})
    team.run(task, 500)
    team.wait(10)
    system.patch(f"/tasks/{task['id']}", notify=None)
    team.run(task, 500)
    team.wait(10)
    assert team.headlines() == ["sync failed"]


ACTIONS = {"fail": 6, "succeed": 4, "pause": 1, "delete": 2, "wait": 4}
"""The weights of the steps of a game. `pause` also resumes, and `delete` also restores."""


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(2))
def test_each_task_that_begins_to_fail_is_named_within_five_minutes(team, system, seed):
    """A task begins to fail when its incident opens. There are few enough tasks for a message to name them all."""
    dice = random.Random(seed)
    tasks = [team.create(f"task-{number}") for number in range(digest.MAX_PER_CAUSE)]
    paused, deleted, beginnings = set(), set(), []
    for action in dice.choices(list(ACTIONS), list(ACTIONS.values()), k=60):
        task = dice.choice(tasks)
        name = task["name"]
        if action == "wait":
            team.wait(dice.choice([1, 5, 20, 40]))
        elif name in deleted:
            team.act(task, "restore")
            deleted.remove(name)
        elif action == "delete":
            team.act(task, "delete")
            deleted.add(name)
        elif action == "pause":
            team.act(task, "resume" if name in paused else "pause")
            paused ^= {name}
        elif action == "succeed":
            team.run(task, 204)
        else:
            _fail(team, task, beginnings)
    for _ in range(FIVE_MINUTES // 40):
        team.wait(40)

    assert len(beginnings) > len(tasks)
    for name, began_at in beginnings:
        delays = [(sent_at - began_at).total_seconds() for sent_at in _times_of_failure_messages(team, name)]
        assert any(0 < delay <= FIVE_MINUTES for delay in delays), f"{name} at {began_at}: {delays}"


def _fail(team, task, beginnings):
    """Let a run fail, and add its time to `beginnings` if the task had no incident."""
    had_incident = team.system.get("/incidents", task_id=task["id"], open=1)["items"]
    team.run(task, 500)
    if not had_incident:
        beginnings.append((task["name"], team.system.clock.now()))


def _times_of_failure_messages(team, name):
    for body in team.bodies():
        names = [incident["task_name"] for incident in body["data"]["incidents"]]
        if body["type"] == "incident.opened" and name in names:
            yield datetime.fromisoformat(body["timestamp"])


def test_by_default_a_failing_task_sends_a_daily_mail_and_one_webhook(team, box, sink):
    task = team.create("backup", notify={"email": ["ops@example.com"], "webhook": sink.url})
    team.run(task, 500)
    team.wait(10)
    team.run(task, 502)
    for hours in (23, 1, 23, 1):
        team.wait(hours * HOUR)
    first, *reminders = (mail for _, mail in box.mails)
    assert [mail["Subject"] for mail in reminders] == ["[Punctual] Reminder: backup still fails"] * 2
    assert [mail["In-Reply-To"] for mail in reminders] == [first["Message-ID"]] * 2
    assert "answered 502" in reminders[0].get_content()
    assert team.headlines() == ["backup failed"]


def test_remind_after_sets_the_time_for_all_contacts_and_zero_means_never(team, box):
    tasks = [
        team.create("hourly", notify={"remind_after": "1h"}),
        team.create("never", notify={"remind_after": 0, "email": ["ops@example.com"]}),
    ]
    for task in tasks:
        team.run(task, 500)
    team.wait(10)
    team.wait(HOUR - 60)
    assert team.headlines() == ["hourly failed"]
    team.wait(60)
    team.wait(DAY)
    assert [body["type"] for body in team.bodies()] == ["incident.opened", "incident.reminder", "incident.reminder"]
    assert len(box.mails) == 1


@pytest.mark.slow
def test_reminders_end_with_a_pause_a_deletion_or_a_success_but_not_with_a_pause_by_punctual(team):
    notify = {"remind_after": 120}
    paused, deleted, flaky = (team.create(name, notify=notify) for name in ("paused", "deleted", "flaky"))
    held = team.create("held", notify=notify | {"after_failures": 2})
    stopped = team.create("stopped", notify=notify, pause_after_failures=1)
    for task in (paused, deleted, flaky, held, stopped):
        team.run(task, 500)
    team.wait(30)
    team.act(paused, "pause")
    team.act(deleted, "delete")
    for status in (204, 500, 204):  # the reopened incident stays open for ten minutes
        team.run(flaky, status)
        team.wait(20)
    team.wait(200)
    team.wait(200)
    reminders = {line for line in team.headlines() if line.startswith("Reminder")}
    assert reminders == {"Reminder: stopped is still paused"}


@pytest.mark.slow
def test_a_task_that_punctual_has_paused_reminds_contacts_who_want_only_failures(team):
    task = team.create("backup", notify={"on": ["failed"], "remind_after": 120}, pause_after_failures=1)
    team.run(task, 500)
    team.wait(30)
    team.wait(200)
    assert team.headlines() == ["backup failed", "Reminder: backup still fails"]


@pytest.mark.parametrize("schedule", [{"type": "interval", "every": HOUR}, {"type": "once", "in": HOUR}])
@pytest.mark.slow
def test_a_late_task_reminds_until_its_run_starts(team, system, schedule):
    def reminders():
        return [body for body in team.bodies() if body["type"] == "incident.reminder"]

    notify = {"on": ["late"], "remind_after": DAY}
    task = system.create(name="stuck", queue="gone", schedule=schedule, notify=notify)
    for seconds in (HOUR, 30, 30, 30):
        team.wait(seconds)
    assert [body["type"] for body in team.bodies()] == ["incident.opened"]
    for count in (1, 2):
        team.wait(DAY)
        assert len(reminders()) == count
    system.call("PATCH", f"/tasks/{task['id']}", json={"queue": "default", "schedule": YEARLY})
    system.run_until(lambda: any(run["state"] == "succeeded" for run in system.runs(task)))
    team.wait(DAY)
    assert len(reminders()) == 2


@pytest.mark.slow
def test_a_restore_does_not_notify_a_failure_that_after_failures_holds_back(team):
    task = team.create("sync", notify={"after_failures": 2})
    for status in (500, 500, 204, 500):
        team.run(task, status)
        team.wait(10)
        team.wait(30)
    team.act(task, "delete")
    team.wait(10)
    team.act(task, "restore")
    team.wait(60)
    assert team.headlines() == ["sync failed", "sync recovered"]


@pytest.mark.slow
def test_reminders_do_not_delay_the_message_about_another_task(team):
    team.run(team.create("noisy", notify={"remind_after": 10}), 500)
    for _ in range(7):
        team.wait(10)
    team.run(team.create("sync"), 500)
    team.wait(5)
    counts = Counter(team.headlines())
    assert counts["Reminder: noisy still fails"] > 5
    assert counts["sync failed"] == 1


@pytest.mark.slow
@pytest.mark.parametrize("away", [0, DAY])
def test_a_restored_task_still_fails_until_a_run_succeeds(team, away):
    task = team.create("dump")
    for _ in range(2):
        team.run(task, 500)
    team.wait(10)
    before = team.health(task)
    team.act(task, "pause")
    team.act(task, "delete")
    if away:
        team.wait(away)
    team.act(task, "restore")
    team.act(task, "resume")
    assert (before["status"], before["failures"]) == ("failing", 2)
    assert team.health(task) == before
    team.wait(30)
    team.run(task, 204)
    team.wait(10)
    assert team.health(task)["status"] == "healthy"
    team.wait(60)
    assert team.headlines()[-1] == "dump recovered"


@pytest.mark.slow
@pytest.mark.parametrize(("first", "last", "health"), [(204, 500, "failing"), (500, 204, "healthy")])
def test_a_run_that_ended_after_the_deletion_decides_the_health_of_a_restored_task(team, system, first, last, health):
    task = team.create("dump")
    team.run(task, first)
    system.worker.durations["http.request"] = 6
    team.host.statuses = [last]
    system.advance(1)
    team.act(task, "run")
    system.run_for(1)
    team.act(task, "delete")
    system.run_for(8)
    team.act(task, "restore")
    assert team.health(task)["status"] == health


def test_a_dismissed_failure_does_not_return_with_its_task(team, system):
    task = system.create(target="debug.fail")
    system.ended(task)
    [incident] = system.get("/incidents")["items"]
    system.post(f"/incidents/{incident['id']}/dismiss")
    team.act(task, "delete")
    team.wait(10)
    team.act(task, "restore")
    assert team.health(task)["status"] == "finished"

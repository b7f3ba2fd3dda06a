"""Each way to save a task warns of a doubtful schedule, and of the contacts that it removes."""

import json
import re

import pytest
from support.browsing import add_node

TASK = {"name": "pay", "target": "debug.echo", "schedule": {"type": "manual"}, "labels": {"owner": "hr"}}
NOTIFY = {"webhook": "https://example.com/hidden-path", "email": ["ops@example.com"], "after_failures": 3}
DROPPED = "no longer has these contacts: example.com by webhook, ops@example.com."
WAYS = [
    "tasks change pay --file FILE",
    "tasks change pay --file FILE --dry-run",
    "tasks create --replace --file FILE",
    "apply FILE --owner hr",
    "apply FILE --owner hr --dry-run",
    "import FILE",
]


@pytest.fixture
def save(punctual, configure, tmp_path):
    """Return a function that saves a task in one way, and returns the standard error."""
    configure(PUNCTUAL_MAIL_FROM="punctual@example.com", PUNCTUAL_SMTP_URL="smtp://127.0.0.1:1")  # no mail is sent

    def call(way="tasks create --file FILE", **fields):
        file = tmp_path / ("tasks.yaml" if way.startswith("apply") else "tasks.jsonl")
        file.write_text(json.dumps(TASK | fields))
        return punctual(*(str(file) if word == "FILE" else word for word in way.split())).stderr

    return call


def cron(expression, **more):
    return {"type": "cron", "expression": expression, **more}


@pytest.mark.parametrize(
    ("schedule", "words"),
    [
        (cron("*/90 * * * *"), "the step is longer"),
        (cron("0/50 * * * *"), "restarts at 0"),
        (cron("0 9 * * *", also=["0 9 31 * *"]), "Day 31"),
        (cron("* */6 * * *"), "write 0 */6 * * *."),
        (cron("0 4 1-7 * SUN"), "write 0 4 * * SUN#1."),
        (cron("0 4 13 * 5"), "either one"),
        ({"type": "once", "at": "2020-01-01T00:00:00Z"}, "has passed"),
    ],
)
def test_a_new_task_gets_the_warnings_of_its_preview(punctual, save, schedule, words):
    previewed = punctual("preview", json.dumps(schedule)).stderr
    assert words in previewed
    assert words in save("apply FILE --owner hr --dry-run", schedule=schedule)
    assert words in save("tasks create --file FILE --dry-run", schedule=schedule)
    assert save(schedule=schedule) == previewed


def test_only_the_preview_explains_a_clock_change(punctual, save):
    schedule = cron("30 2 * * *", timezone="Europe/Paris")
    assert "02:30 does not exist" in punctual("preview", json.dumps(schedule)).stderr
    assert save(schedule=schedule) == ""


@pytest.mark.parametrize(
    "schedule", [cron("* * * * *"), cron("* 9-17 * * 1-5"), cron("0 4 * * SUN#1"), {"type": "once", "in": 0}]
)
def test_an_ordinary_schedule_has_no_warning(save, schedule):
    assert save(schedule=schedule) == ""


@pytest.mark.parametrize("way", WAYS)
def test_each_way_to_change_a_task_warns_of_its_schedule_and_of_contacts_lost_by_omission(save, way):
    save(notify=NOTIFY)
    assert "warning" not in save(way, notify=NOTIFY, description="new")
    warnings = save(way, notify={"remind_after": "4h"}, schedule=cron("0 9 31 * *"))
    assert (DROPPED in warnings) != way.startswith("tasks change")
    assert "Day 31" in warnings
    assert "hidden-path" not in warnings


def test_warnings_are_no_difference_for_a_check(save):
    doubtful = {"schedule": cron("0 9 31 * *"), "target": "http.request", "args": []}
    doubtful["kwargs"] = {"url": "https://example.com/{{caused_by.result}}"}
    add_node("worker", "celery@other", processes=1)
    assert "Day 31" in save("apply FILE --owner hr", **doubtful)
    repeated = save("apply FILE --owner hr --check", **doubtful)
    assert ("Day 31" in repeated, "each run will fail" in repeated) == (False, True)


def test_an_earlier_version_names_the_contacts_that_it_lacks(punctual, save):
    save()
    save(WAYS[0], notify=NOTIFY)
    assert DROPPED in punctual("tasks", "restore", "pay", "--version", "1").stderr


def test_removing_a_contact_explicitly_causes_no_warning(ask, save):
    save(notify=NOTIFY)
    task = ask("tasks", "change", "pay", "--set", "notify.email=[]")
    assert (task["notify"]["email"], task["notify"]["webhook"]) == ([], NOTIFY["webhook"])
    assert "warnings" not in task
    assert ask("tasks", "change", "pay", "--set", "notify.webhook=null")["notify"]["webhook"] is None


def test_a_change_cannot_reset_notify_and_set_one_of_its_parts(punctual, save):
    save(notify=NOTIFY)
    words = ("tasks", "change", "pay", "--set", "notify=null", "--set", "notify.after_failures=2")
    assert "resets notify" in punctual(*words, code=2).stderr


def test_setting_a_part_keeps_the_other_parts(ask, save):
    save(notify=NOTIFY, retry={"max_attempts": 4})
    parts = ("--set", "notify.remind_after=4h", "--set", 'notify.on=["failed"]', "--set", "retry.backoff=7")
    task = ask("tasks", "change", "pay", *parts)
    defaults = {"channels": [], "runs": "none", "slow_after": None}
    assert task["notify"] == NOTIFY | {"remind_after": 14_400, "on": ["failed"]} | defaults
    assert (task["retry"]["max_attempts"], task["retry"]["backoff"]) == (4, 7)
    assert "warnings" not in task


def test_a_new_task_takes_parts_and_rejects_unknown_ones(punctual, ask):
    create = ("tasks", "create", "--target", "debug.echo", "--every", "1h", "--set")
    assert ask(*create, "notify.after_failures=3")["notify"]["after_failures"] == 3
    assert "notify.remind" in punctual(*create, "notify.remind=4h", code=1).stderr
    assert "is not JSON" in punctual(*create, "notify.webhook=", code=2).stderr


@pytest.mark.parametrize(
    ("expression", "advice"),
    [
        ("0 9 * nov-feb *", "write NOV-DEC,JAN-FEB."),
        ("0 22-4/2 * * *", "write 22,0,2,4."),
        ("0 9 * * * Europe/Berlin", "Remove “Europe/Berlin”, and give the time zone in the field “timezone”."),
        ("0 9 * * * PST", "Remove “PST”"),
        ("0 9 * * * +0100", "Remove “+0100”"),
        ("@daily UTC", "Remove “UTC”"),
        ("0 0 9 * * SAT", "six fields"),
    ],
)
def test_an_expression_of_another_scheduler_gets_fitting_advice(punctual, expression, advice):
    assert advice in punctual("preview", expression, code=1).stderr


@pytest.mark.thorough
def test_each_way_to_resume_a_task_warns_of_its_obstacle(punctual, register, browser, send):
    task = register(name="pay", target="http.request", kwargs={"url": "https://example.com/{{caused_by.run}}"})
    for words in (["pay"], ["--note", "audit", "--yes"]):
        punctual("tasks", "pause", "pay", "--note", "audit")
        assert "each run will fail" in punctual("tasks", "resume", *words).stderr
    selection = re.search(r'action="([^"]+)" id="selection"', browser.get("/tasks").text)[1]
    for address, fields in [
        (f"/tasks/{task['id']}/resume", {}),
        ("/tasks/resume-all?note=audit", {}),
        (selection, {"action": "resume", "task": task["id"]}),
    ]:
        punctual("tasks", "pause", "pay", "--note", "audit")
        assert "each run will fail" in send(address, **fields).text + browser.get("/tasks").text, address

"""An obstacle that lasts five minutes is notified once, with a real mail server and a real webhook receiver."""

import base64
import json

import pytest
from support import chat_services
from support.obstacles import BROKEN, MONTHLY, PAY, PAY_RENAMED, UNFIT, deploy, obstacles_of, payroll

from app.outgoing import route
from beat.chores.obstacles import ObstacleChores


@pytest.fixture
def system_settings(box):
    return {
        "PUNCTUAL_HTTP_ALLOW_PRIVATE": "on",
        "PUNCTUAL_NOTIFY_SECRET": "whsec_" + base64.b64encode(bytes(range(32))).decode(),
        "PUNCTUAL_NOTIFY_EMAIL": "ops@example.com",
        "PUNCTUAL_SMTP_URL": f"smtp://127.0.0.1:{box.port}",
        "PUNCTUAL_MAIL_FROM": "punctual@example.com",
        "PUNCTUAL_PUBLIC_URL": "https://punctual.example.com",
    }


@pytest.fixture
def wait(system):
    """Return a function that jumps ahead. Beats do no other chores, because jumps would make the canaries late."""
    for beat in system.beats:
        beat.threads = [thread for thread in beat.threads if isinstance(thread, ObstacleChores)]

    def jump(*steps):
        for seconds in steps:
            system.advance(seconds)
            system.work()
            for beat in reversed(system.beats):
                beat.do_chores()
            system.work()

    deploy(system, PAY)
    return jump


def subjects(box):
    return sorted((recipient, mail["Subject"]) for [recipient], mail in box.mails)


@pytest.mark.parametrize("shard_count", [1, pytest.param(2, marks=pytest.mark.slow)])
def test_seven_tasks_with_one_cause_give_each_contact_one_message(system, wait, box, sink, shard_count):
    for number in range(6):
        payroll(system, name=f"payroll-{number}", shard=number)
    own = payroll(system, shard=1, notify={"email": ["ops@example.com", "staff@example.com"], "webhook": sink.url})
    deploy(system, PAY_RENAMED)
    wait(30, 290)
    assert box.mails == sink.posts == []
    wait(30, 600)
    assert subjects(box) == [
        ("ops@example.com", "[Punctual] 7 tasks cannot run"),
        ("staff@example.com", "[Punctual] payroll cannot run"),
    ]
    [content] = [mail.get_content() for recipients, mail in box.mails if recipients == ["ops@example.com"]]
    for part in (UNFIT, "payroll, payroll-0, payroll-1 and 4 more", "Edit the arguments", "/tasks?health=cannot_run"):
        assert part in content
    assert "value-of-month" not in content
    [(_, _, body)] = sink.posts
    posted = json.loads(body)
    assert (posted["type"], posted["data"]["incidents"]) == ("obstacle.found", [])
    assert posted["data"]["obstacles"][0]["examples"] == [{"task_id": own["id"], "task_name": "payroll"}]


def test_a_cause_is_notified_again_after_its_repair_but_not_after_a_long_restart(system, wait, box):
    task = payroll(system)
    deploy(system)
    wait(30, 300)
    system.worker.stop()
    wait(30, 30, 600)
    assert [each["kind"] for each in obstacles_of(system, task)] == ["no_worker", "unknown_target"]
    system.add_worker()
    wait(30, 600)
    assert len(box.mails) == 1
    deploy(system, PAY)
    wait(30)
    deploy(system)
    wait(30, 30, 300)
    assert len(box.mails) == 2


@pytest.mark.thorough
def test_a_resumed_task_is_notified_after_the_others_of_its_cause_were_repaired(system, wait, box):
    repaired, paused = payroll(system), payroll(system, name="bonus")
    system.post(f"/tasks/{paused['id']}/pause")
    deploy(system, PAY_RENAMED)
    wait(30, 300)
    system.patch(f"/tasks/{repaired['id']}", kwargs={"period": 1})
    wait(30)
    system.post(f"/tasks/{paused['id']}/resume")
    wait(30, 30)
    assert [subject for _, subject in subjects(box)] == ["[Punctual] bonus cannot run", "[Punctual] payroll cannot run"]


def test_planned_states_and_short_obstacles_are_not_notified(system, wait, box):
    tasks = [
        payroll(system, name="paused"),
        payroll(system, name="silent", notify={"on": []}),
        system.create(queue="scaled-to-zero", schedule=MONTHLY),
        system.create(schedule={"type": "after", "task": "paused"}),
    ]
    corrected = payroll(system)
    system.post(f"/tasks/{tasks[0]['id']}/pause")
    deploy(system, PAY_RENAMED)
    wait(30, 240)
    system.patch(f"/tasks/{corrected['id']}", kwargs={"period": 1})
    wait(600, 600)
    assert all(obstacles_of(system, task) for task in tasks)
    assert box.mails == []


def test_a_broken_module_is_notified_only_to_contacts_that_its_incident_misses(system, wait, box):
    payroll(system, notify={"email": ["ops@example.com", "staff@example.com"]})
    deploy(system, broken_modules={"staff": BROKEN})
    wait(30, 300)
    assert subjects(box) == [("staff@example.com", "[Punctual] payroll cannot run")]


@pytest.mark.slow
def test_a_chat_gets_the_message_but_no_paging_service(system, wait, configure, tmp_path, request):
    route.authorities.cache_clear()
    request.addfinalizer(route.authorities.cache_clear)
    with chat_services.serving(tmp_path) as services:
        configure(**services.settings, PUNCTUAL_NOTIFY_CHANNELS="pager,slack")
        payroll(system)
        deploy(system)
        wait(30, 300)
    [message] = services.accepted["slack"]
    assert "No worker offers staff.pay in queue default." in json.dumps(message)
    assert services.accepted["pager"] == []
    [sender] = system.get("/tasks", target="punctual.channel")["items"]
    assert sorted(run["result"]["sent"] for run in system.runs(sender)) == [False, True]

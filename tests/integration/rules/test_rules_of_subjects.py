"""Each subject of an incident reaches the contacts who chose it, also while an incident of another subject is open."""

import json
import re
from contextlib import ExitStack, contextmanager
from datetime import timedelta
from itertools import permutations

import pytest
from sqlalchemy import text
from support import system_problems as states
from support.migrations import convert_old_rows
from support.obstacles import BROKEN, PAY, deploy, payroll
from support.sent_calls import fail_calls, header_of

from app import db, enums
from app.monitoring import nodes, slow_runs
from app.obstacles import survey
from app.runs import failed_calls

CHOICES = ("failed", "late", "missed", "paused")
MANUAL = {"type": "manual"}
RARELY = {"type": "once", "at": "2090-01-01T00:00:00Z"}
CRASH = "debug.fail"

KINDS = {
    "failed_run": "failed",
    "failed_call": "failed",
    "late_run": "late",
    "held_run": "late",
    "slow_run": "late",
    "missed_run": "missed",
    "paused_task": "paused",
}
GRAVER = {("failed_call", "failed_run"), ("late_run", "slow_run"), ("held_run", "slow_run")}


@pytest.fixture
def system_settings(sink):
    return {"PUNCTUAL_HTTP_ALLOW_PRIVATE": "on", "PUNCTUAL_NOTIFY_WEBHOOK": sink.url}


def events(sink, type_="incident.opened"):
    bodies = [json.loads(body) for *_, body in sink.posts]
    return [body for body in bodies if body["type"] == type_]


def alerts(sink, type_="incident.opened"):
    return [each for body in events(sink, type_) for each in body["data"]["incidents"]]


def told(sink):
    return [each["subject"] for each in alerts(sink)]


def open_incidents(system):
    return system.get("/incidents", open=1)["items"]


def wait(system, seconds=250):
    """By default, outlast the longest delay of a notification."""
    system.advance(seconds)
    system.run_for(12, step=3)


def start(system, tasks, **changes):
    for task in tasks:
        system.patch(f"/tasks/{task['id']}", **{"queue": "default"} | changes)
    system.advance(1)
    return [system.post(f"/tasks/{task['id']}/run") for task in tasks]


def finish(system, tasks, **changes):
    runs = start(system, tasks, **changes)
    system.run_until(lambda: all(system.get(f"/runs/{run['id']}")["finished_at"] for run in runs), within=20)
    return runs


def failed_run(system, tasks):
    return finish(system, tasks, target=CRASH)


def failed_call(system, tasks):
    runs = start(system, tasks, target="debug.echo")
    system.settle()
    system.advance(0.01)
    for run in runs:
        fail_calls(header_of(run))
    return runs


def slow_run(system, tasks):
    system.worker.durations["debug.echo"] = 10**6
    if any(each["subject"] == "late_run" for each in open_incidents(system)):
        for task in tasks:  # a further run would start on time, and end that incident
            system.patch(f"/tasks/{task['id']}", queue="default")
    else:
        start(system, tasks, target="debug.echo")
    system.run_for(6, step=3)
    system.worker.durations.clear()
    wait(system, 60)


def late_run(system, tasks):
    start(system, tasks, queue="unserved")
    wait(system, 60)


def missed_run(system, tasks):
    start(system, tasks, queue="unserved", expires=5)
    wait(system, 6)
    for task in tasks:
        system.patch(f"/tasks/{task['id']}", expires=None)


def paused_task(system, tasks):
    finish(system, tasks, target=CRASH, pause_after_failures=1)


TASK_SCENES = {each.__name__: each for each in (failed_run, failed_call, late_run, slow_run, missed_run, paused_task)}


@contextmanager
def broker(system, _task):
    with system.broker.outage():
        system.run_for(42, step=3)
        yield


@contextmanager
def broker_of_workers(system, task):
    with states.workers_without_broker(system, task):
        system.run_for(42, step=3)
        yield


@contextmanager
def source(_system, _task):
    with db.transaction() as session:
        session.execute(text(SOURCE))
    yield


SOURCE = """
    INSERT INTO sources (name, scope, version, holder, lease_until, compared_at, problem, problem_since)
    VALUES ('shop', '{}', 1, 'beat@shop', now(), now() + interval '2 days', 'It is wrong.', now() - interval '1 hour')
"""


@contextmanager
def disputed_clock(_system, _task):
    details = {"role": "standby", "buckets": [], "last_tick_age": 0, "clock_ahead": 300}
    details["problems"] = {"undeclared_queues": [], "invalid_entries": []}
    for name in ("beat@two", "beat@three"):
        nodes.announce(None, "beat", name, timedelta(0), details)
    with db.transaction() as session:  # they stay present
        session.execute(text("UPDATE nodes SET seen_at = now() + interval '1 hour' WHERE name LIKE 'beat@t%'"))
    yield


SYSTEM_SCENES = {
    "disputed_clock": disputed_clock,
    "broker": broker,
    "broker_of_workers": broker_of_workers,
    "backup": states.overdue_backup,
    "contact": states.failing_contact,
    "disk": states.nearly_full_disk,
    "duplicate_machine": states.duplicate_machine,
    "machine": states.absent_machine,
    "module": states.unused_broken_module,
    "source": source,
}


def test_the_tables_have_each_subject():
    """`test_clocks.py` has the wrong clock, because that of `system` cannot disagree with PostgreSQL's."""
    assert {*KINDS, *SYSTEM_SCENES, "clock", "system_task"} == set(enums.IncidentSubject)


def create_one_per_choice(system):
    system.worker.processes = 20
    tasks = {}
    for name, on in {"none": [], **{choice: [choice] for choice in CHOICES}}.items():
        tasks[name] = system.create(name=name, schedule=RARELY, timeout=86_400, notify={"on": on, "slow_after": 30})
    return list(tasks.values())


PAIRS = [
    pytest.param(*pair, marks=() if pair in GRAVER else pytest.mark.slow)
    for pair in permutations([*TASK_SCENES, None], 2)
    if pair[1]
]


@pytest.mark.parametrize(("earlier", "subject"), PAIRS)
def test_a_problem_of_a_task_reaches_those_who_chose_its_kind(system, sink, earlier, subject):
    tasks = create_one_per_choice(system)
    if earlier:
        TASK_SCENES[earlier](system, tasks)
        wait(system, 6)
        assert [each["subject"] for each in open_incidents(system)].count(earlier) == len(tasks)
    ids = {each["id"] for each in open_incidents(system) if each["kind"] == KINDS[subject]}

    TASK_SCENES[subject](system, tasks)
    wait(system)

    # A lesser problem joins the incident of a graver one. The pause has followed a failed run.
    is_covered = (subject, earlier) in GRAVER or (earlier, subject) == ("paused_task", "failed_call")
    received = [each for each in alerts(sink) if each["subject"] == subject]
    assert [each["task_name"] for each in received] == ([] if is_covered else [KINDS[subject]])
    assert all(each["kind"] == each["task_name"] for each in alerts(sink))
    if (earlier, subject) in GRAVER:
        assert [(each["id"] in ids, each["reopened"]) for each in received] == [(True, 0)]
    if earlier:
        assert told(sink).count(earlier) == 1


@pytest.mark.parametrize(
    ("subject", "choice"),
    [
        pytest.param(subject, choice, marks=() if choice == "failed" else pytest.mark.slow)
        for subject in SYSTEM_SCENES
        for choice in CHOICES
    ],
)
def test_a_problem_of_the_system_reaches_those_who_chose_failed_or_paused(system, sink, configure, subject, choice):
    configure(PUNCTUAL_NOTIFY_ON=choice)
    states.age_processes()
    earlier = "module" if subject == "source" else "source"
    expected = [earlier, subject] if choice in {"failed", "paused"} else []
    with ExitStack() as stack:
        for number, name in enumerate((earlier, subject), 1):
            stack.enter_context(SYSTEM_SCENES[name](system, None))
            system.run_until(lambda number=number: len(open_incidents(system)) == number, within=60, step=3)
            system.run_for(15, step=3)
        assert told(sink) == expected


@pytest.mark.thorough
@pytest.mark.parametrize("subject", SYSTEM_SCENES)
def test_a_problem_of_the_system_counts_as_no_task(system, browser, subject):
    states.age_processes()
    system.create(schedule=MANUAL)
    with SYSTEM_SCENES[subject](system, None):
        [incident] = system.run_until(lambda: open_incidents(system), within=60, step=3)
        overview = browser.get("/")
        pages = [overview.text, browser.get("/incidents").text, browser.get("/cluster").text]
        pages.append(browser.get(f"/tasks/{incident['task_id']}").text)
        metrics = system.client.get("/metrics").text
    assert (incident["kind"], incident["subject"]) == ("paused", subject)
    assert "The system needs attention" in overview.text
    assert incident["note"][:10] in pages[-1]
    assert overview.headers["X-Incidents"] == "1"
    assert overview.text.count('<li data-key="paused') == 0, "the diagnosis already lists it"
    for page in pages:
        assert not re.search(r"is paused|has paused|Paused by|Auto-paused|>\s*Paused\s*<", page)
    assert "\npunctual_tasks_auto_paused 0.0" in metrics
    assert f'\npunctual_system_problems{{subject="{subject}"}} 1.0' in metrics


@pytest.mark.thorough
def test_a_message_about_several_problems_of_the_system_counts_no_task(system, sink):
    system.worker.broken_modules = {"jobs": "SyntaxError.", "reports": "ImportError."}
    system.run_until(lambda: sink.posts, within=60, step=3)
    assert events(sink)[0]["text"].splitlines()[0] == "2 problems of Punctual"


@pytest.mark.thorough
@pytest.mark.parametrize("choice", ["failed", "paused", "failed,paused"])
def test_a_broken_module_is_notified_once(system, sink, configure, choice):
    configure(PUNCTUAL_NOTIFY_ON=choice)
    deploy(system, PAY)
    payroll(system)
    deploy(system, broken_modules={"staff": BROKEN})
    for _ in range(3):
        wait(system, survey.LASTING.total_seconds())
    assert [json.loads(body)["type"] for *_, body in sink.posts] == ["incident.opened"]


@pytest.mark.parametrize("shard_count", [1, pytest.param(2, marks=pytest.mark.slow)])
def test_a_crash_after_a_failed_call_has_its_own_error(system, sink, shard_count):
    task = system.create(1, schedule=MANUAL)
    failed_call(system, [task])
    wait(system, 6)
    [crashed] = failed_run(system, [task])
    wait(system, 12)
    first, second = alerts(sink)
    assert first["why"].startswith("The Celery call resize failed")
    assert (second["id"], second["run_id"]) == (first["id"], crashed["id"])
    assert second["scheduled_for"] == crashed["scheduled_for"]
    assert second["why"].startswith(system.get(f"/runs/{crashed['id']}")["error"]["type"])
    assert "throws" not in events(sink)[1]["text"]


@pytest.mark.thorough
def test_runs_that_send_a_failing_call_and_then_crash_are_notified_once(system, sink):
    task = system.create(schedule=MANUAL)
    for _ in range(3):
        [run] = failed_run(system, [task])
        fail_calls(header_of(run))
        wait(system, 700)
    assert told(sink) == ["failed_run"]
    assert "Celery call" not in events(sink)[0]["text"]


@pytest.mark.slow
def test_the_next_crash_is_notified_once_only_calls_have_failed_for_a_while(system, sink):
    task = system.create(schedule=MANUAL)
    for scene in (failed_call, failed_run, failed_call, failed_run, failed_call, failed_call, failed_call, failed_run):
        scene(system, [task])
        wait(system)
    assert told(sink) == ["failed_call", "failed_run", "failed_run"]
    assert len({each["id"] for each in alerts(sink)}) == 1
    assert not alerts(sink, "incident.closed")


@pytest.mark.thorough
def test_a_crash_after_a_failed_call_waits_for_after_failures(system, sink):
    task = system.create(name="photos", schedule=MANUAL, notify={"after_failures": 3})
    follower = system.create(schedule={"type": "after", "task": "photos"})
    [run] = start(system, [task], target=CRASH)
    fail_calls(header_of(run))  # before the crash, which must not take its alert back
    system.settle()
    for _ in range(2):
        wait(system)
        assert told(sink) == ["failed_call"]
        assert [each["kind"] for each in system.get(f"/tasks/{follower['id']}")["health"]["obstacles"]] == [
            "predecessor_failing"
        ]
        failed_run(system, [task])
    failed_run(system, [task])
    wait(system)
    assert told(sink) == ["failed_call", "failed_run"]


@pytest.mark.thorough
def test_a_failed_call_does_not_release_the_alert_of_a_held_crash(system, sink):
    task = system.create(schedule=MANUAL, notify={"after_failures": 2})
    [run] = failed_run(system, [task])
    fail_calls(header_of(run))
    wait(system, 6)
    assert [each["why"][:15] for each in alerts(sink)] == ["The Celery call"]
    failed_run(system, [task])
    wait(system, 12)
    assert told(sink) == ["failed_call", "failed_run"]


@pytest.mark.thorough
def test_a_success_after_a_held_crash_closes_the_incident_of_an_earlier_call(system, sink):
    task = system.create(schedule=MANUAL, notify={"after_failures": 3})
    failed_call(system, [task])
    wait(system, 6)
    failed_run(system, [task])
    finish(system, [task], target="debug.echo")
    wait(system, 12)
    assert (told(sink), len(alerts(sink, "incident.closed"))) == (["failed_call"], 1)


@pytest.mark.slow
def test_crashes_of_earlier_runs_between_failed_calls_are_notified_once(system, sink):
    task = system.create(schedule=MANUAL, overlap="allow", timeout=3600)
    for seconds in (40, 80, 120):
        system.worker.durations[CRASH] = seconds
        start(system, [task], target=CRASH)
        system.settle()
    for _ in range(3):
        failed_call(system, [task])
        system.run_for(42, step=3)
    wait(system)
    assert told(sink) == ["failed_call", "failed_run"]


@pytest.mark.thorough
def test_the_reminder_of_a_crash_does_not_quote_a_later_call(system, sink):
    task = system.create(schedule=MANUAL, notify={"remind_after": 300})
    [crashed] = failed_run(system, [task])
    wait(system, 6)
    failed_call(system, [task])
    wait(system, 310)
    [reminder] = alerts(sink, "incident.reminder")
    assert (reminder["run_id"], reminder["why"]) == (crashed["id"], alerts(sink)[0]["why"])


@pytest.mark.thorough
@pytest.mark.parametrize(("after_failures", "subject"), [(1, "failed_run"), (3, "failed_call")])
def test_a_crash_while_the_task_was_deleted_counts_after_its_restore(system, sink, after_failures, subject):
    task = system.create(schedule=MANUAL, notify={"after_failures": after_failures})
    failed_call(system, [task])
    wait(system, 6)
    system.worker.durations[CRASH] = 20
    start(system, [task], target=CRASH)
    system.settle()
    system.call("DELETE", f"/tasks/{task['id']}")
    system.run_for(24, step=3)
    system.post(f"/tasks/{task['id']}/restore")
    wait(system)
    assert told(sink) == ["failed_call", subject]


@pytest.mark.thorough
def test_a_late_run_replaces_a_slow_one_that_has_ended(system, sink):
    task = system.create(schedule=RARELY, timeout=86_400, notify={"slow_after": 30})
    late_run(system, [task])
    slow_run(system, [task])
    for busy in system.worker.busy:
        busy.until = 0
    start(system, [task], queue="unserved")
    wait(system, 600)
    start(system, [task], queue="unserved")
    wait(system, 60)
    assert [each["subject"] for each in open_incidents(system)] == ["late_run"]


@pytest.mark.slow
@pytest.mark.parametrize("overlap", ["queue", "allow"])
def test_a_task_whose_runs_are_all_slow_and_late_is_notified_once(system, sink, overlap):
    system.worker.durations["debug.echo"] = 100
    system.worker.processes = 1
    schedule = {"type": "interval", "every": 30, "anchor": system.clock.at(1)}
    system.create(schedule=schedule, overlap=overlap, timeout=3600, notify={"slow_after": 5})
    system.run_for(330, step=3)
    [incident] = open_incidents(system)
    assert incident["occurrences"] > 4, "three slow runs, and the late ones"
    assert told(sink) == ["slow_run"]


@pytest.mark.thorough
def test_a_system_task_that_cannot_be_fired_is_a_problem_of_the_system(system, sink, configure):
    configure(PUNCTUAL_NOTIFY_ON="failed")
    system.run_until(lambda: system.get("/tasks", target="punctual.canary")["items"], within=60, step=3)
    with db.transaction() as session:
        session.execute(text("UPDATE tasks SET schedule = jsonb_build_object('type', 'lunar')"))
    system.run_until(lambda: sink.posts, within=90, step=3)
    assert set(told(sink)) == {"system_task"}


@pytest.mark.thorough
def test_rewording_the_notes_changes_nothing(system, sink, monkeypatch):
    monkeypatch.setattr(slow_runs, "NOTE", "It drags on.")
    monkeypatch.setattr(failed_calls, "NOTE", "{name} broke: {error}")
    task = system.create(name="sync", schedule=MANUAL, timeout=86_400, notify={"slow_after": 30})
    for scene in (failed_call, failed_run, slow_run):
        scene(system, [task])
        wait(system)
    call, _, slow = (each["text"] for each in events(sink))
    assert told(sink) == ["failed_call", "failed_run", "slow_run"]
    assert "resize broke" in call
    assert "`throws`" in call
    assert slow.startswith("sync is slow")


def forget_subjects():
    """Make the incidents look as if 0.8.0 had written them, and migrate them."""
    with db.transaction() as session:
        session.execute(text("UPDATE incidents SET subject = NULL, run_failed_at = NULL"))
    convert_old_rows()


@pytest.mark.thorough
@pytest.mark.parametrize(
    "subject",
    # the release without stored subjects has no other incidents
    [*TASK_SCENES, "disputed_clock", "broker", "disk", "machine", "module", "source"],
)
def test_an_incident_without_a_stored_subject_is_not_notified_again(system, sink, subject):
    states.age_processes()
    task = system.create(schedule=MANUAL, timeout=86_400, notify={"slow_after": 30})
    with ExitStack() as stack:
        if subject in SYSTEM_SCENES:
            stack.enter_context(SYSTEM_SCENES[subject](system, None))
        else:
            TASK_SCENES[subject](system, [task])
        system.run_until(lambda: subject in told(sink), within=60, step=3)
        before = (told(sink), [each["subject"] for each in open_incidents(system)])
        forget_subjects()
        assert [each["subject"] for each in open_incidents(system)] == before[1]
        if subject in TASK_SCENES:
            TASK_SCENES[subject](system, [task])
        system.run_for(30, step=3)
        assert (told(sink), [each["subject"] for each in open_incidents(system)]) == before


@pytest.mark.thorough
def test_a_crash_whose_note_an_old_worker_has_replaced_is_not_notified_again(system, sink):
    task = system.create(schedule=MANUAL)
    [run] = failed_run(system, [task])
    wait(system, 6)
    fail_calls(header_of(run))
    forget_subjects()
    wait(system, 6)
    failed_run(system, [task])
    wait(system)
    assert told(sink) == ["failed_run"]


@pytest.mark.thorough
def test_a_crash_after_a_failed_call_without_a_stored_subject_is_notified(system, sink):
    task = system.create(schedule=MANUAL)
    failed_call(system, [task])
    wait(system, 6)
    forget_subjects()
    wait(system, 6)
    failed_run(system, [task])
    wait(system, 12)
    assert told(sink) == ["failed_call", "failed_run"]

"""`upstream.wait` succeeds on the runs of its own period, and never on earlier ones."""

import json
from datetime import timedelta
from uuid import UUID

import pytest
from sqlalchemy import Engine, event, text
from support import obstacles
from support.buffers import buffers_read
from support.callers import KEY
from support.chains import after
from support.routes import sign_in
from support.shards import stopped
from support.system import API, connected_app
from support.waits import (
    DAY,
    HOUR,
    MANUAL,
    TICK,
    WAIT,
    act,
    daily,
    go_to,
    job,
    outcome,
    page,
    start_worker,
    wait,
    with_waits,
)

from app import db, shards
from app.broker.celery_app import celery_app
from app.forecast import groups
from app.models import Duration
from workers.node import announcements
from workers.targets import upstream

thorough, slow = pytest.mark.thorough, pytest.mark.slow
on_two_shards = pytest.mark.parametrize("shard_count", [2])


@pytest.fixture
def system(system):
    with with_waits(system):
        yield system


def running(system, task):
    return system.run_until(lambda: [run for run in system.runs(task) if run["state"] == "running"])[0]


def poll_for(system, seconds):
    """Let only the event loop of the first worker work, and leave PostgreSQL's clock alone."""
    for _ in range(seconds):
        system.clock.elapsed += timedelta(seconds=1)
        system.worker.iterate()


def send(client, method, path, **body):
    return client.open(f"{API}{path}", method=method, json=body)


def definition(name, *tasks, **fields):
    return {"name": name, "target": WAIT, "kwargs": {"tasks": list(tasks)}, "schedule": MANUAL, "timeout": 60} | fields


def follower(name, upstream_name):
    return {"name": name, "target": "debug.echo", "schedule": after(upstream_name)}


@pytest.fixture
def yesterday(system):
    """A daily task that has succeeded once, and is next due at DAY."""
    task = job(system, "import", daily(system, 0))
    assert outcome(system, task) == "succeeded"
    return task


def wait_today(system, *tasks, **fields):
    """Return a wait that is due a minute after the second slot of a daily task, which has passed."""
    go_to(system, DAY)
    system.run_for(2)
    go_to(system, DAY + 60)
    return wait(system, *tasks, **fields)


# Periods


@pytest.mark.parametrize("shard_count", [1, pytest.param(2, marks=slow)])
def test_a_join_starts_its_downstream_task_once_and_soon_after_the_last_success(system, capsys):
    job(system, "import", daily(system, 1), shard=0)
    system.worker.durations["debug.echo"] = 12
    rates = system.create(name="rates", schedule=daily(system, 1 - TICK), shard=0)
    ready = wait(system, "import", rates["id"], name="ready", schedule=after("import"), timeout=HOUR, shard=1)
    report = job(system, "report", after("ready"))
    assert not ready.get("warnings")
    system.run_for(12)
    assert not system.runs(report)
    assert capsys.readouterr().out.count("::progress 0.5000 Waiting for rates (running)\n") == 1
    system.ended(rates)
    assert outcome(system, report, within=6) == "succeeded"
    assert len(system.runs(report)) == 1


def test_yesterdays_success_does_not_count_and_retrying_both_runs_starts_the_report_once(system, yesterday):
    system.broken.add("import")
    ready = wait_today(system, "import", name="ready", schedule=daily(system, DAY + 61), retry={"max_attempts": 3})
    report = job(system, "report", after("ready"))
    assert outcome(system, ready) == "import (failed)."
    assert system.runs(ready)[0]["attempt"] == 1
    system.broken.clear()
    for task in (yesterday, ready):
        system.post(f"/runs/{system.runs(task)[-1]['id']}/retry")
    assert outcome(system, report) == "succeeded"
    assert len(system.runs(report)) == 1


@slow
@pytest.mark.parametrize(("action", "state"), [("pause", "no run in this period"), ("skip", "skipped")])
def test_a_paused_or_skipped_task_fails_the_wait(system, yesterday, action, state):
    act(system, yesterday, action)
    assert outcome(system, wait_today(system, "import")) == f"import ({state})."


@slow
def test_a_manual_run_early_in_a_long_pause_does_not_count_after_the_resume(system, yesterday):
    act(system, yesterday, "pause")
    go_to(system, DAY + HOUR)
    act(system, yesterday, "run")
    system.ended(yesterday)
    go_to(system, 3 * DAY + HOUR)
    act(system, yesterday, "resume")
    assert outcome(system, wait(system, "import")) == "import (skipped)."


@slow
@pytest.mark.parametrize(
    ("body", "expected"), [({}, "succeeded"), ({"kwargs": {"name": "import", "mode": "other"}}, "import (failed).")]
)
def test_a_manual_run_repairs_a_failed_one_unless_it_has_its_own_arguments(system, yesterday, body, expected):
    system.broken.add("import")
    ready = wait_today(system, "import", timeout=6)
    running(system, ready)
    system.broken.clear()
    act(system, yesterday, "run", **body)
    assert outcome(system, ready) == expected


@slow
@pytest.mark.parametrize(("awaited", "failing"), [("import", "import"), ("load", "import"), ("load", "load")])
def test_a_retry_with_other_arguments_repairs_its_own_period_only(system, awaited, failing):
    system.broken.add(failing)
    tasks = {"import": job(system, "import", daily(system, 1)), "load": job(system, "load", after("import"))}
    system.ended(tasks[failing])
    go_to(system, DAY + 1)
    old, new = system.run_until(lambda: system.runs(tasks[failing])[1:] and system.ended(tasks[failing]))
    for run, has_succeeded in ((old, False), (new, True)):
        system.post(f"/runs/{run['id']}/retry", kwargs={"name": "fixed"})
        assert (outcome(system, wait(system, awaited, timeout=8)) == "succeeded") == has_succeeded


@slow
def test_a_repeat_of_yesterdays_wait_does_not_count_todays_success(system):
    system.broken.add("import")
    task = job(system, "import", daily(system, 1))
    ready = wait(system, "import", schedule=daily(system, 2, every=7 * DAY))
    assert outcome(system, ready) == "import (failed)."
    system.broken.clear()
    go_to(system, DAY + HOUR)
    assert system.ended(task)[-1]["state"] == "succeeded"
    system.post(f"/runs/{system.runs(ready)[0]['id']}/retry", kwargs={"tasks": ["import"]})
    assert outcome(system, ready) == "import (failed)."


@slow
def test_a_manual_run_after_the_next_slot_repairs_nothing(system):
    system.broken.add("import")
    task = job(system, "import", daily(system, 0, every=5))
    ready = wait(system, "import", timeout=12)
    system.run_for(6)
    system.broken.clear()
    act(system, task, "run")
    assert outcome(system, ready) == "import (failed)."


@slow
@pytest.mark.parametrize(("shard_count", "repaired"), [(1, "load"), (2, "import")])
def test_a_downstream_task_has_the_period_of_its_chain(system, repaired):
    tasks = {"import": job(system, "import", daily(system, 1), shard=0)}
    tasks["load"] = job(system, "load", after("import"), shard=1)
    system.ended(*tasks.values())
    system.broken.add("import")
    go_to(system, DAY + 1)
    assert outcome(system, wait_today(system, "load", shard=0)) == "load (no run in this period)."
    system.broken.clear()
    act(system, tasks[repaired], "run")
    assert outcome(system, wait(system, "load", shard=0, timeout=8)) == "succeeded"


@thorough
def test_a_manual_run_of_a_diamond_waits_for_its_own_branch(system):
    first = job(system, "first", daily(system, 1))
    left, right = (job(system, name, after("first")) for name in ("left", "right"))
    system.ended(left, right)
    ready = wait(system, "right", schedule=after("left"))
    system.broken.add("right")
    act(system, first, "run")
    assert outcome(system, ready) == "right (failed)."


@slow
@pytest.mark.parametrize(("started", "body"), [("first", {"kwargs": {"name": "other"}}), ("middle", {})])
def test_a_diamond_waits_for_its_own_branch_after_other_arguments_or_a_start_in_its_middle(system, started, body):
    tasks = {"first": job(system, "first", daily(system, 1))}
    tasks["middle"] = job(system, "middle", after("first"))
    left, right = (job(system, name, after("middle")) for name in ("left", "right"))
    system.ended(left, right)
    ready = wait(system, started, "right", schedule=after("left"))
    system.broken.add("right")
    act(system, tasks[started], "run", **body)
    assert outcome(system, ready) == "right (failed)."


@slow
def test_a_join_counts_the_retry_with_other_arguments_that_has_started_it(system):
    system.broken.add("import")
    task, rates = (job(system, name, daily(system, seconds)) for name, seconds in (("import", 2), ("rates", 1)))
    ready = wait(system, "import", "rates", schedule=after("import"))
    system.ended(task, rates)
    system.post(f"/runs/{system.runs(task)[0]['id']}/retry", kwargs={"name": "other"})
    assert outcome(system, ready) == "succeeded"


@slow
@pytest.mark.parametrize(
    ("body", "broken", "expected"),
    [
        ({}, (), "succeeded"),
        ({}, ["import"], "import (failed)."),
        ({"kwargs": {"name": "other"}}, ["import"], "import (running)."),
    ],
)
def test_after_an_overlap_with_a_manual_run_yesterdays_success_does_not_count(
    system, yesterday, body, broken, expected
):
    system.broken.update(broken)
    system.worker.durations["waits.flaky"] = 5
    go_to(system, DAY - 3)
    act(system, yesterday, "run", **body)
    system.run_for(7)
    assert (system.runs(yesterday)[-1]["reason"] == "overlap") == (not body)  # it waits behind other arguments
    assert outcome(system, wait(system, "import")) == expected


@slow
def test_a_run_of_a_task_with_from_end_counts_until_the_next_one_is_due(system):
    system.worker.durations["debug.echo"] = 12
    task = job(system, "import", daily(system, 0, every=60) | {"from_end": True}, target="debug.echo")
    system.ended(task, within=20)
    act(system, task, "pause")
    go_to(system, 63)
    assert outcome(system, wait(system, "import")) == "succeeded"
    go_to(system, 80)
    assert outcome(system, wait(system, "import")) == "import (no run in this period)."
    ready = wait(system, "import", timeout=30)
    running(system, ready)
    act(system, task, "resume")
    assert outcome(system, ready, within=25) == "succeeded"


@slow
def test_after_an_overlap_the_earlier_run_counts(system):
    system.worker.durations["debug.echo"] = 8
    task = job(system, "import", daily(system, 0, every=5), target="debug.echo")
    system.run_for(6)
    assert [run["reason"] or run["state"] for run in system.runs(task)] == ["running", "overlap"]
    assert outcome(system, wait(system, "import", timeout=8)) == "succeeded"


@slow
def test_a_backfill_checks_the_runs_of_each_day(system, yesterday):
    system.broken.add("import")
    go_to(system, DAY)
    system.ended(yesterday)
    system.broken.clear()
    go_to(system, 2 * DAY)
    go_to(system, 2 * DAY + HOUR)
    ready = wait(system, "import", schedule=daily(system, 60 - 2 * DAY - HOUR))
    act(system, ready, "backfill", since=system.clock.at(-3 * DAY), until=system.clock.at(0))
    assert [run["state"] for run in system.ended(ready, within=20)] == ["succeeded", "failed", "succeeded"]


@slow
@pytest.mark.parametrize(("broken", "expected"), [((), "succeeded"), (["import"], "import (failed).")])
def test_after_an_outage_the_run_that_replaces_the_missed_slot_counts(system, broken, expected):
    task = job(system, "import", daily(system, 0, every=HOUR))
    ready = wait(system, "import", schedule=daily(system, HOUR + 60))
    system.ended(task)
    system.broken.update(broken)
    go_to(system, 2 * HOUR + 600)
    assert outcome(system, ready) == expected
    assert [run["missed"] for run in system.runs(task)] == [0, 1]


@slow
def test_a_wait_waits_for_a_run_that_jitter_delays(system):
    task = job(system, "import", daily(system, 5), jitter=HOUR)
    act(system, task, "run")
    ready = wait(system, "import", schedule=daily(system, 5 - TICK), timeout=2 * HOUR)
    system.ended(task)
    system.broken.add("import")
    go_to(system, 5)
    system.run_for(2)
    go_to(system, HOUR + 5)
    system.run_for(4)
    assert system.runs(ready)[0]["state"] == "running"
    system.broken.clear()
    system.post(f"/runs/{system.runs(task)[1]['id']}/retry")
    assert outcome(system, ready) == "succeeded"


@slow
def test_a_wait_that_a_calendar_moves_checks_the_run_that_it_moves_too(system):
    closed = (system.clock.now() + timedelta(days=1)).date().isoformat()
    system.call("PUT", "/calendars/bank", json={"weekend": [], "closed": [closed]})
    moved = {"type": "cron", "calendar": "bank", "on_closed": "next"}
    task = job(system, "import", moved | {"expression": "1 12 * * *"})
    go_to(system, 60)
    system.ended(task)
    go_to(system, HOUR)
    weekday = (system.clock.now() + timedelta(days=1)).isoweekday() % 7
    ready = wait(system, "import", schedule=moved | {"expression": f"2 12 * * {weekday}"})
    system.broken.add("import")
    go_to(system, 2 * DAY + 60)
    go_to(system, 2 * DAY + 120)
    assert outcome(system, ready) == "import (failed)."
    system.post(f"/runs/{system.runs(ready)[0]['id']}/retry", kwargs={"tasks": [task["id"]]})
    assert outcome(system, ready) == "import (failed)."


@slow
def test_a_success_of_a_manual_task_counts_for_one_wait(system):
    task = job(system, "import", MANUAL)
    ready = wait(system, "import", schedule=daily(system, 5))
    system.run_for(1)
    act(system, task, "run")
    assert outcome(system, ready) == "succeeded"
    go_to(system, DAY + 5)
    assert outcome(system, ready) == "import (no run in this period)."


@slow
def test_a_wait_waits_for_the_only_run_of_a_one_time_task(system):
    job(system, "import", {"type": "once", "in": 3})
    ready = wait(system, "import", schedule=daily(system, 0), timeout=10)
    assert outcome(system, ready) == "succeeded"
    assert obstacles.obstacles_of(system, ready) == []


@slow
def test_a_task_of_a_connected_app_can_be_awaited(system):
    app = system.add_app()
    task = job(system, "import", daily(system, 0), target="shop.note", args=["rows", 4], kwargs={})
    ready = wait(system, "import", timeout=20)
    system.run_for(3)
    assert [system.runs(each)[0]["state"] for each in (task, ready)] == ["running", "running"]
    assert outcome(system, ready) == "succeeded"
    assert app.notes == ["rows"]


# Edits

MISSING = "There is no task 'import' to wait for."


@slow
@pytest.mark.parametrize(
    ("shard_count", "method", "body", "message", "error"),
    [
        (2, "PATCH", {"name": "other"}, MISSING, MISSING),
        (1, "DELETE", None, MISSING, MISSING),
        (1, None, None, "The awaited task import has ended.", "import (no run in this period)."),
    ],
    ids=["renamed", "deleted", "ended"],
)
def test_a_renamed_deleted_or_ended_task_is_an_obstacle_and_fails_the_wait(system, method, body, message, error):
    task = job(system, "import", daily(system, 0), shard=0, max_runs=None if method else 1)
    ready = wait(system, "import", schedule=daily(system, DAY + 60), shard=1)
    system.ended(task)
    if method:
        system.call(method, f"/tasks/{task['id']}", json=body)
    obstacles.wait_for(system, ready, "awaited_task")
    assert obstacles.obstacles_of(system, ready)[0]["message"] == message
    go_to(system, DAY + 60)
    assert outcome(system, ready).startswith(error)
    system.patch(f"/tasks/{ready['id']}", target="debug.echo")
    obstacles.wait_for(system, ready)


def test_saving_warns_of_a_missing_task(system):
    job(system, "import", daily(system, HOUR))
    ready = system.create(name="ready", target=WAIT, kwargs={"tasks": ["import", "typo"]}, schedule=after("import"))
    assert [warning.split(".")[0] for warning in ready["warnings"]] == ["There is no task 'typo' to wait for"]


@thorough
def test_saving_refuses_anything_but_a_list_of_names(system):
    for tasks in ("import", [], [1], [""], [["import"]], [f"task {number}" for number in range(101)]):
        answer = send(system.client, "POST", "/tasks", **definition("ready") | {"kwargs": {"tasks": tasks}})
        assert answer.status_code == 422, tasks
        assert list(answer.json["errors"]["kwargs"]) == ["tasks"]


@thorough
@pytest.mark.parametrize("shard_count", [1, pytest.param(2, marks=slow)])
def test_saving_refuses_a_cycle_whichever_change_closes_it(system):
    system.create(shard=0, **definition("ready", "report", "other"))
    later = system.create(shard=1, **follower("later", "ready"))
    for method, path, body in (
        ("POST", "/tasks", definition("self", "self")),
        ("POST", "/tasks", definition("other", "later")),
        ("POST", "/tasks", follower("report", "later")),
        ("POST", "/tasks/bulk", {"items": [definition("a", "b"), definition("b", "a")]}),
        ("POST", "/tasks/import", {"items": [follower("b", "a"), definition("a", "b")]}),
        ("PATCH", f"/tasks/{later['id']}", {"name": "report"}),
    ):
        answer = send(system.client, method, path, **body)
        assert answer.status_code == 422, body
        assert "would wait for itself" in answer.text
    assert {task["name"] for task in system.get("/tasks")["items"]} == {"ready", "later"}


@thorough
@pytest.mark.parametrize("shard_count", [1, pytest.param(2, marks=slow)])
def test_an_import_takes_names_in_any_order_and_an_export_keeps_them(system):
    job(system, "rates", MANUAL, shard=1)
    first = {"name": "import", "target": "debug.echo", "schedule": MANUAL}
    items = [follower("report", "ready"), definition("ready", "import", "rates"), first]
    assert "warnings" not in system.post("/tasks/import", items=items)
    exported = [json.loads(line) for line in system.client.get(f"{API}/tasks/export").text.splitlines()]
    [ready] = [item for item in exported if item["name"] == "ready"]
    assert ready["kwargs"] == {"tasks": ["import", "rates"]}
    assert ready.keys() == next(item for item in exported if item["name"] == "import").keys()
    assert len(system.post("/tasks/import", items=exported)["unchanged"]) == 4


# Restricted keys


@pytest.fixture
def team(system, app):
    key = system.post("/keys", name="team", role="editor", labels={"team": "a"})
    return sign_in(app, key["key"])


@thorough
@pytest.mark.parametrize("shard_count", [1, pytest.param(2, marks=slow)])
def test_a_restricted_key_must_read_each_named_task_also_for_a_manual_run(system, team, capsys):
    hidden = job(system, "payroll", MANUAL, shard=1)
    own = job(system, "own", MANUAL, labels={"team": "a"})
    ready = send(team, "POST", "/tasks", **definition("ready", "own", labels={"team": "a"})).json
    for key in ("payroll", hidden["id"]):
        other = definition("other", key, labels={"team": "a"})
        for method, path, body in (
            ("POST", "/tasks", other),
            ("POST", "/tasks/bulk", {"items": [other]}),
            ("POST", "/tasks/import", {"items": [other]}),
            ("PATCH", f"/tasks/{ready['id']}", {"kwargs": {"tasks": [key]}}),
            ("POST", f"/tasks/{ready['id']}/run", {"kwargs": {"tasks": [key]}}),
        ):
            answer = send(team, method, path, **body)
            assert answer.status_code == 422, (method, path)
            assert "There is no task" in answer.text
    assert send(team, "POST", f"/tasks/{ready['id']}/run", kwargs={"tasks": ["own"]}).status_code == 202
    system.patch(f"/tasks/{own['id']}", name="renamed")
    system.ended(job(system, "own", daily(system, 0)))
    assert "Waiting for renamed (no run in this period)" in system.run_until(lambda: capsys.readouterr().out)


@thorough
def test_a_name_that_another_team_takes_later_stays_unreadable(system, team):
    ready = send(team, "POST", "/tasks", **definition("ready", "import", labels={"team": "a"})).json
    system.ended(job(system, "import", daily(system, 0)))
    act(system, ready, "run")
    assert outcome(system, ready).startswith(MISSING)
    assert outcome(system, wait(system, "import", labels={"team": "a"})) == "succeeded"  # by an administrator


@pytest.fixture
def queue_key(system, app):
    key = system.post("/keys", name="queue", role="editor", queues=["default"])
    return sign_in(app, key["key"])


@thorough
def test_a_key_that_is_restricted_to_a_queue_cannot_wait_for_a_task_of_another(system, queue_key):
    job(system, "payroll", MANUAL, queue="finance")
    job(system, "own", MANUAL)
    answer = send(queue_key, "POST", "/tasks", **definition("ready", "payroll"))
    assert (answer.status_code, "There is no task" in answer.text) == (422, True)
    assert send(queue_key, "POST", "/tasks", **definition("ready", "own")).status_code == 201


@thorough
def test_a_name_that_another_queue_takes_later_stays_unreadable(system, queue_key):
    ready = send(queue_key, "POST", "/tasks", **definition("ready", "import")).json
    job(system, "import", MANUAL, queue="finance")
    act(system, ready, "run")
    assert outcome(system, ready).startswith(MISSING)
    obstacles.wait_for(system, ready, "awaited_task")
    assert obstacles.obstacles_of(system, ready)[0]["message"] == MISSING


@thorough
def test_a_warning_reveals_no_task_of_another_team(system, team):
    ready = wait(system, "import", labels={"team": "a"}, schedule=MANUAL)
    job(system, "import", MANUAL)
    assert MISSING in str(send(team, "PATCH", f"/tasks/{ready['id']}", priority=1).json)


@thorough
@pytest.mark.parametrize(
    ("fields", "is_readable"),
    [({"labels": {"team": "a"}}, True), ({"labels": {"team": "a"}, "queue": "finance"}, False), ({}, False)],
    ids=["same readers", "other queue", "other labels"],
)
def test_a_wait_without_a_stored_scope_reads_only_what_all_its_readers_can(system, fields, is_readable):
    job(system, "import", MANUAL, **fields)
    ready = wait(system, "import", labels={"team": "a"}, schedule=MANUAL)
    with db.transaction() as session:
        session.execute(text("UPDATE tasks SET wait_scope = NULL"))
    act(system, ready, "run")
    assert outcome(system, ready).startswith("import (no run in this period)" if is_readable else MISSING)


@thorough
def test_the_pages_link_only_to_the_awaited_tasks_that_the_key_can_read(system, app, team):
    hidden, own = job(system, "payroll", MANUAL), job(system, "own", MANUAL, labels={"team": "a"})
    ready = wait(system, "payroll", "own", labels={"team": "a"})
    run = running(system, ready)
    for path in (f"/tasks/{ready['id']}/pipeline", f"/runs/{run['id']}"):
        whole, restricted = (page(client, path) for client in (sign_in(app, KEY), team))
        assert f'/tasks/{hidden["id"]}">payroll</a>' in whole
        assert f'/tasks/{own["id"]}">own</a>' in restricted
        assert hidden["id"] not in restricted
    assert "wait for payroll, own" in page(team, f"/tasks/{ready['id']}")


# Targets of users


@thorough
def test_a_users_own_target_of_that_name_keeps_working_without_the_checks(system):
    celery_app.tasks.pop(WAIT)

    @celery_app.task(name=WAIT, shared=False, lazy=False)
    def own(tasks):
        return f"mine: {tasks}"

    upstream.register()
    announcements.announce_targets([own])
    task = system.create(name="self", target=WAIT, kwargs={"tasks": ["self"]})
    assert not task.get("warnings")
    assert system.ended(task)[0]["result"] == "mine: ['self']"


@thorough
@pytest.mark.parametrize("system_settings", [{"PUNCTUAL_EXTERNAL_TARGETS": f"*@{connected_app.QUEUE}"}])
def test_a_pattern_for_all_names_leaves_the_name_to_an_app_only_if_it_uses_it(system):
    assert wait(system, "a", schedule=MANUAL)["queue"] == "default"
    assert system.create(target=WAIT, args=[5], schedule=MANUAL)["queue"] == "shop"
    assert system.create(queue="shop", **definition("a", "a"))["queue"] == "shop"
    row = {"name": WAIT, "queue": "shop", "signature": "(...)", "parameters": None, "documentation": ""}
    with db.transaction() as session:
        announcements.store_targets(session, [row])
    announcements.announce_targets([celery_app.tasks[WAIT]])
    assert system.create(**definition("b", "b"))["queue"] == "shop"


@slow
def test_a_worker_leaves_the_name_to_an_app_for_which_the_settings_name_it(system, configure):
    celery_app.tasks.pop(WAIT)
    configure(PUNCTUAL_EXTERNAL_TARGETS="upstream.*@shop")
    upstream.register()
    assert WAIT not in celery_app.tasks
    assert system.create(**definition("a", "a"))["queue"] == "shop"


# Workers


@slow
def test_a_wait_of_two_hours_survives_drains_and_kills_and_keeps_its_deadline(system):
    job(system, "import", MANUAL)
    ready = wait(system, "import", timeout=2 * HOUR)
    for attempt, end in enumerate(["kill", "drain", "kill", "kill"], start=1):
        assert running(system, ready)["attempt"] == attempt
        worker = system.workers[-1]
        getattr(worker, end)()
        system.settle()
        assert not worker.process.running
        start_worker(system)
        system.advance(HOUR / 3)
        system.run_until(lambda attempt=attempt: system.runs(ready)[0]["attempt"] > attempt, within=60, step=3)
    go_to(system, 2 * HOUR - 5)
    assert system.runs(ready)[0]["state"] == "running"
    assert outcome(system, ready, within=6) == "import (no run in this period)."
    system.post(f"/runs/{system.runs(ready)[0]['id']}/retry")
    running(system, ready)
    system.run_for(2)
    go_to(system, 4 * HOUR - 10)
    assert system.runs(ready)[0]["state"] == "running"
    assert outcome(system, ready, within=20) == "import (no run in this period)."


@slow
@pytest.mark.parametrize("end", ["drain", "kill"])
def test_a_wait_that_has_started_does_not_expire_when_another_worker_continues_it(system, end):
    task = job(system, "import", MANUAL)
    ready = wait(system, "import", timeout=HOUR, expires=5)
    running(system, ready)
    system.run_for(6)
    getattr(system.worker, end)()
    system.settle()
    start_worker(system)
    act(system, task, "run")
    assert outcome(system, ready, within=60) == "succeeded"


@slow
def test_the_run_waits_for_a_worker_that_has_the_target(system, yesterday):
    ready = wait(system, "import", schedule={"type": "once", "in": 1})
    system.worker.stop()
    del celery_app.tasks[WAIT]
    old = system.add_worker()
    system.run_for(10)
    assert system.runs(ready)[0]["started_at"] is None
    old.stop()
    upstream.register()
    start_worker(system)
    assert outcome(system, ready) == "succeeded"


@slow
@on_two_shards
def test_a_wait_continues_while_the_shard_of_its_task_is_down(system):
    system.ended(job(system, "import", daily(system, 0), shard=1))
    ready = wait(system, "import", schedule={"type": "once", "in": 1}, timeout=60, shard=0)
    system.advance(1)
    system.tick()
    with shards.on(1):
        url = db.shard_engines().default.url
    with stopped(url):
        system.worker.step()
        poll_for(system, 8)
        assert len(system.worker.process.running) == 1
    assert outcome(system, ready) == "succeeded"


@slow
@pytest.mark.parametrize("system_settings", [{"PUNCTUAL_ASYNC_RUNS": "50"}])
def test_a_thousand_waits_take_no_place_and_share_their_statements(system):
    first = {"target": "debug.echo", "schedule": MANUAL}
    system.create_all([first | {"name": f"job {number}"} for number in range(500)])
    system.create_all([follower(f"job {number + 500}", f"job {number}") for number in range(500)])
    now = {"schedule": {"type": "now"}, "timeout": HOUR}
    system.create_all([definition(f"wait {number}", f"job {number}", **now) for number in range(1000)])
    loop = system.worker.process
    system.run_until(lambda: len(loop.running) == 1000, within=40)
    system.run_for(3)
    assert loop.places.free == 50
    statements = []

    def note(_connection, _cursor, statement, parameters, *_):
        statements.append((statement, parameters))

    event.listen(Engine, "before_cursor_execute", note)
    try:
        poll_for(system, 9)
    finally:
        event.remove(Engine, "before_cursor_execute", note)
    assert len(statements) == 6
    with db.transaction() as session:
        # A poll searches each partition. There are three, or four if this file runs at the turn of a month.
        partitions = session.scalar(text("SELECT count(*) FROM pg_partition_tree('runs') WHERE isleaf"))
        before = buffers_read(session)
        for statement, parameters in statements[:2]:
            session.connection().exec_driver_sql(statement, parameters)
        assert buffers_read(session) - before < 20 * 1000 * partitions / 3


@slow
def test_the_forecast_gives_a_wait_no_place_but_delays_its_downstream_task(system):
    job(system, "import", MANUAL)
    ready = wait(system, "import", name="ready", schedule=daily(system, 60))
    report = job(system, "report", after("ready"))
    with db.transaction() as session:
        now = system.clock.now()
        session.add(Duration(task_id=UUID(ready["id"]), target=WAIT, seconds=600, runs=10, newest=now, computed_at=now))
        found = groups.read(session, now, 60, [UUID(ready["id"]), UUID(report["id"])])
    by_name = {group.example: group for group in found}
    assert by_name["ready"].seconds == 0
    assert by_name["report"].delay >= 600

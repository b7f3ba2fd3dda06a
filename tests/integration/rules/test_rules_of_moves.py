"""A move by `export --complete` and `import` gives a system that behaves like the old one."""

import json
import random
from datetime import timedelta

import pytest
from sqlalchemy import text
from support.chains import after
from support.shards import connect

from app import db
from app.tasks.history import versions
from deploy.server.backups import overdue

HOUR = 3600
DAY = 24 * HOUR
YEARLY = {"type": "cron", "expression": "@yearly"}
COMPARED = (*versions.WRITABLE, "id", "state", "note", "resumes_at", "skips", "last_run_at")
HAS_WORK = text("""
    SELECT EXISTS (SELECT FROM due_followers)
        OR EXISTS (SELECT FROM runs WHERE finished_at IS NULL AND target LIKE 'debug.%')
        OR EXISTS (SELECT FROM tasks WHERE state = 'active' AND next_run_at <= now() AND target LIKE 'debug.%')
""")


@pytest.fixture
def move(system, punctual):
    """Return a function that exports, empties the system, lets some time pass and imports. It returns the warnings."""

    def call(seconds=0, edit=lambda line: line):
        exported = punctual("export", "--complete")
        with db.transaction() as session:
            for table in ("tasks", "runs", "attempts", "incidents", "due_followers", "limits", "calendars"):
                session.execute(text(f"DELETE FROM {table}"))
        system.advance(seconds)
        lines = "\n".join(json.dumps(edit(json.loads(line))) for line in exported.stdout.split("\n")[:-1])
        punctual("import", "-", "--dry-run", stdin=lines)
        return exported.stderr + punctual("import", "-", stdin=lines).stderr

    return call


def named(system, name):
    return system.get(f"/tasks/by-name/{name}")


def slots(system, task):
    return system.get(f"/tasks/{task['id']}/upcoming", count=10)["slots"]


def behaviour(system):
    tasks = {}
    for task in system.get("/tasks", limit=200)["items"]:
        tasks[task["name"]] = {name: task[name] for name in COMPARED} | {"slots": slots(system, task)}
    limits = {
        limit["name"]: (limit["concurrency"], limit["per_second"])
        for limit in system.get("/limits")["items"]
        if not limit["name"].startswith("punctual.")
    }
    calendars = [calendar | {"changed_at": None} for calendar in system.get("/calendars")["items"]]
    return tasks, limits, calendars


def is_idle():
    """Return whether no task is due, and no run is open."""
    with db.transaction() as session:
        return not session.scalar(HAS_WORK)


def day(system, days):
    return (system.clock.now() + timedelta(days=days)).date().isoformat()


def schedules(system, dice):
    """Return one schedule of each kind. None has a slot near the move, which is at half past the hour."""
    zone = {"timezone": dice.choice(["UTC", "Europe/Berlin", "America/New_York"])}
    calendar = {"calendar": dice.choice(["office", "shop"])}
    starts = f"{day(system, 0)}T00:00:00Z"
    return [
        {"type": "now"},
        {"type": "once", "at": system.clock.at(-HOUR)},
        {"type": "once", "in": HOUR},
        {"type": "once", "at": system.clock.at(dice.randint(1, 9) * DAY)},
        {"type": "interval", "every": dice.choice([2, 5, 7]) * HOUR},
        {"type": "cron", "expression": "10 * * * *", "also": ["15 3 * * MON"]} | zone,
        {"type": "rrule", "rule": "FREQ=HOURLY;BYMINUTE=10;COUNT=14", "starts": starts},
        {"type": "rrule", "rule": "FREQ=WEEKLY;BYDAY=MO,SA;BYHOUR=4", "starts": starts} | zone | calendar,
        *(
            {"type": "cron", "expression": "10 13 */2 * *", "on_closed": on_closed} | zone | calendar
            for on_closed in ("skip", "next", "previous")
        ),
    ]


def draw_task(system, dice, name, schedule):
    task = {"name": name, "target": dice.choice(["debug.echo"] * 4 + ["debug.fail"]), "schedule": schedule}
    options = {
        "limit": dice.choice(["narrow", "slow", "removed"]),
        "max_runs": dice.randint(1, 4),
        "overlap": dice.choice(["allow", "queue"]),
        "catchup": {"policy": dice.choice(["all", "none"])},
        "expires": DAY,
        "pause_after_failures": 1,
        "description": "Größe\u2028and a line\nbreak",
    }
    if task["target"] == "debug.echo":
        options["kwargs"] = {"token": "s3cret-token", "rows": [1.5, None]}
    if schedule["type"] != "after":
        options["jitter"] = dice.choice([30, 600])
    if schedule["type"] in {"after", "interval"}:
        options["ends_at"] = system.clock.at(dice.choice([8 * HOUR, 90 * DAY]))
    return task | {option: value for option, value in options.items() if dice.random() < 0.35}


def draw_tasks(system, dice, prefix):
    tasks = []
    for number, schedule in enumerate(schedules(system, dice)):
        tasks.append(draw_task(system, dice, f"{prefix}-{number}", schedule))
    for number in range(6):
        schedule = after(dice.choice(tasks)["name"], dice.choice(["succeeded", "succeeded", "failed", "ended"]))
        tasks.append(draw_task(system, dice, f"{prefix}-follower-{number}", schedule))
    dice.shuffle(tasks)
    return tasks


def operate(system, dice, task):
    """Skip, pause or run a task. Its state may forbid that."""
    coming = slots(system, task) or [None]
    action, body = dice.choice(
        [
            ("skip", {"slot": dice.choice(coming)}),
            ("skip", {"slot": coming[-1]}),
            ("pause", {"note": "repair"}),
            ("pause", {"until": system.clock.at(dice.randint(1, 3) * DAY)}),
            ("run", {}),
        ]
    )
    system.client.post(f"/api/v1/tasks/{task['id']}/{action}", json=body)


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(2))
def test_a_move_keeps_definitions_and_slots_and_the_next_apply_does_nothing(system, punctual, move, tmp_path, seed):
    dice = random.Random(seed)
    for name, limit in {
        "narrow": {"concurrency": 2},
        "slow": {"per_second": 50.5},
        "removed": {"concurrency": 9},
    }.items():
        system.call("PUT", f"/limits/{name}", json=limit)
    system.call("PUT", "/calendars/office", json={"closed": [day(system, dice.randint(1, 9)) for _ in range(3)]})
    system.call("PUT", "/calendars/shop", json={"weekend": [], "closed": [day(system, 1), day(system, 2)]})
    declared = [task | {"limit": "narrow"} if "limit" in task else task for task in draw_tasks(system, dice, "file")]
    file = tmp_path / "tasks.yaml"
    file.write_text(json.dumps(declared))
    punctual("apply", str(file), "--owner", "shop")
    system.create_all(draw_tasks(system, dice, "api"))
    for task in dice.sample(sorted(system.get("/tasks", limit=200)["items"], key=lambda task: task["name"]), 20):
        operate(system, dice, task)
    system.run_until(is_idle, within=60)
    system.advance(dice.choice([3, 9]) * HOUR + HOUR // 2)
    system.run_until(is_idle, within=60)
    system.post("/runs/bulk/retry")
    system.call("DELETE", "/limits/removed")
    system.call("PUT", "/calendars/shop", json={"weekend": []})
    system.run_for(2)
    system.run_until(is_idle, within=60)
    if seed == 1:
        system.post("/tasks/bulk/pause", state="active", note="move", until=system.clock.at(DAY))
    before = behaviour(system)
    for task in before[0].values():
        task["limit"] = None if task["limit"] == "removed" else task["limit"]
    assert {task["state"] for task in before[0].values()} >= {"paused", "completed"}
    exported = punctual("export", "--complete").stdout

    assert "not exported" not in move()
    assert behaviour(system) == before
    assert punctual("export", "--complete").stdout == exported
    assert f"0 created, 0 updated, {len(declared)} unchanged" in punctual("apply", str(file), "--owner", "shop").stderr
    assert "0 created, 0 updated" in punctual("import", "-", stdin=exported).stderr
    system.run_for(3)
    carried = ["skipped"] * exported.count('"caused_by"')  # the outcomes of paused followers
    assert [run["state"] for run in system.get("/runs")["items"]] == carried
    assert behaviour(system) == before


def test_a_maintenance_goes_on_and_catches_up_on_the_slots_of_the_move(system, move):
    system.create(name="hourly", schedule={"type": "interval", "every": HOUR}, catchup={"policy": "all"})
    system.post("/tasks/bulk/pause", state="active", note="move", until=system.clock.at(3.5 * HOUR))
    with db.transaction() as session:
        session.execute(text("UPDATE tasks SET maintenance = 'last' WHERE name = 'hourly'"))
    move(2.5 * HOUR)
    system.advance(HOUR)
    system.run_for(6)
    assert [run["state"] for run in system.runs(named(system, "hourly"))] == ["succeeded"] * 3


def test_an_active_task_repeats_no_slot_that_the_old_system_may_have_fired(system, move):
    system.create(name="hourly", schedule={"type": "interval", "every": HOUR})
    system.create(name="ending", schedule={"type": "interval", "every": HOUR}, ends_at=system.clock.at(2 * HOUR))
    system.create(name="mail", schedule={"type": "once", "in": HOUR})
    warnings = move(2.5 * HOUR)
    assert "ending: It has no slot left" in warnings
    assert "mail: Its time has passed, so it runs at once" in warnings
    system.run_for(3)
    assert [run["task_name"] for run in system.get("/runs")["items"]] == ["mail"]


def test_a_slot_that_a_calendar_has_moved_and_fired_does_not_run_again(system, move):
    system.call("PUT", "/calendars/office", json={"weekend": [], "closed": [day(system, 1)]})
    expression = f"30 12 {int(day(system, 1)[-2:])} * *"
    schedule = {"type": "cron", "expression": expression, "calendar": "office", "on_closed": "previous"}
    task = system.create(name="payroll", schedule=schedule)
    system.advance(HOUR)
    system.ended(task)
    system.call("PUT", "/calendars/office", json={"weekend": []})
    before = slots(system, task)
    assert before[0][:10] > day(system, 1)
    move()
    assert slots(system, task) == before


def test_an_export_of_an_earlier_release_keeps_a_skip_with_jitter(system, move):
    task = system.create(name="nightly", schedule={"type": "cron", "expression": "0 2 * * *"}, jitter=600)
    system.post(f"/tasks/{task['id']}/skip")
    move(edit=lambda line: {name: value for name, value in line.items() if name != "origin"})
    moved = named(system, "nightly")
    assert moved["id"] != task["id"]
    assert [skip["slot"] for skip in moved["skips"]] == [moved["next_run_at"]]


def test_tasks_that_an_import_could_not_create_are_named(system, move):
    system.ended(system.create(name="migrate"))
    system.create(name="deploy", schedule=after("migrate"))
    system.create(name="announce", schedule=after("deploy"))
    system.create(name="migrate", schedule=YEARLY)
    system.call("PUT", "/calendars/gone", json={"weekend": []})
    spent = system.create(
        name="spent", schedule={"type": "cron", "expression": "* * * * *", "calendar": "gone"}, max_runs=1
    )
    system.advance(60)
    system.ended(spent)
    system.call("DELETE", "/calendars/gone")
    system.create(name="waiting", queue="unread")
    system.settle()
    warnings = move()
    for sentence in (
        "migrate: It has completed, and another task has its name",
        "deploy: Its upstream task migrate is deleted or omitted",
        "announce: Its upstream task deploy is deleted or omitted",
        "spent: It is no longer valid. The calendar gone no longer exists",
        "waiting: The task is exported as completed, but its last run has not ended",
    ):
        assert warnings.count(f"not exported: {sentence}") == 2  # by the export and by the import
    assert sorted(task["name"] for task in system.get("/tasks")["items"]) == ["migrate", "waiting"]


def test_a_task_whose_function_was_removed_moves_with_a_warning(system, move):
    system.ended(system.create(name="migration"))
    system.create(name="report", schedule=YEARLY)
    with db.transaction() as session:
        session.execute(text("UPDATE tasks SET target = 'app.removed' WHERE name IN ('migration', 'report')"))
    warnings = move()
    assert "report: target: Unknown target 'app.removed'" in warnings
    assert "migration" not in warnings
    assert [named(system, name)["state"] for name in ("migration", "report")] == ["completed", "active"]


def test_a_completed_line_does_not_start_a_later_task_of_its_name(system, punctual):
    system.ended(system.create(name="mail"))
    exported = punctual("export", "--complete").stdout
    later = system.create(name="mail", schedule=YEARLY)
    punctual("import", "-", stdin=exported)
    assert named(system, "mail")["schedule"] == later["schedule"]


def hold(database):
    with connect(database) as connection:
        overdue.hold(connection)


def test_a_one_time_task_whose_held_run_was_cancelled_does_not_run_after_a_move(system, move, database):
    task = system.create(name="payment")
    system.tick()
    hold(database)
    [run] = system.runs(task)
    system.post(f"/runs/{run['id']}/cancel")
    assert "not exported" not in move()
    system.post("/tasks/bulk/resume", note=overdue.MAINTENANCE_NOTE)
    system.run_for(5)
    assert (system.runs(task), named(system, "payment")["state"]) == ([], "completed")


def test_held_runs_are_named_because_no_export_has_them(system, move, database):
    system.create(name="once")
    system.create(name="last", schedule={"type": "interval", "every": 1}, max_runs=1)
    system.post(f"/tasks/{system.create(name='yearly', schedule=YEARLY)['id']}/run")
    system.advance(1)
    system.tick()
    hold(database)
    warnings = move()
    for name in ("once", "last", "yearly"):
        assert f"not exported: {name}: The task is exported without its runs that a restore holds" in warnings


@pytest.mark.slow
@pytest.mark.parametrize("remind_after", [0, 90.5, "4h"])
def test_remind_after_survives_a_move_and_the_next_apply(system, punctual, move, tmp_path, remind_after):
    file = tmp_path / "tasks.yaml"
    task = {"name": "mail", "target": "debug.echo", "schedule": {"type": "now"}}
    file.write_text(json.dumps([task | {"notify": {"remind_after": remind_after}}]))
    punctual("apply", str(file), "--owner", "shop")
    system.ended(named(system, "mail"))
    before = named(system, "mail")["notify"]
    move()
    assert named(system, "mail")["notify"] == before
    assert "0 created, 0 updated" in punctual("apply", str(file), "--owner", "shop").stderr

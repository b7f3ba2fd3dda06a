"""Only a beat reads all due tasks, in batches. Requests use its results, and read at most one batch."""

from contextlib import nullcontext
from dataclasses import replace
from uuid import UUID

import pytest
from sqlalchemy import select, text, update
from support.forecasting import NOON, add_worker_for_a_day, copy_task, get_forecast, set_duration

from app import clock, db, errors, forecast
from app.access.actors import Actor
from app.enums import Role, Via
from app.forecast import batches, dry_run, spool
from app.models import StoredForecast
from beat.routines.forecaster import Forecaster

TASKS = "/api/v1/tasks"
EVENING = NOON | {"expression": "0 18 * * *"}
HOURLY = {"type": "interval", "every": 3600}
LIVE = 5

ROWS_READ = text("""
    SELECT sum(pg_stat_get_xact_tuples_returned(oid)) FROM pg_class
    WHERE oid = to_regclass('tasks') OR oid IN (SELECT indexrelid FROM pg_index WHERE indrelid = to_regclass('tasks'))
""")


@pytest.fixture(autouse=True)
def _early_in_a_minute(database, still_clock):
    """Move the clock to 03:00:10, because forecasts that start in different minutes may differ."""
    now = clock.now()
    still_clock.advance((now.replace(hour=3, minute=0, second=10) - now).total_seconds() % 86_400)


@pytest.fixture
def crowd(register, monkeypatch):
    """Return the first of eleven tasks that are just on time at noon. They are too many for a dry run to read."""
    monkeypatch.setattr(forecast, "MAX_LIVE_TASKS", LIVE)
    add_worker_for_a_day(2, "default")
    tasks = [register(name=f"noon-{number}", schedule=NOON, labels={"team": "a"}) for number in range(11)]
    for task in tasks:
        set_duration(task, 1.8)
    return tasks[0]


def try_out(client, task=None, **fields):
    if task:
        answer = client.patch(f"{TASKS}/{task['id']}?dry_run=1", json=fields)
    else:
        answer = client.post(f"{TASKS}?dry_run=1", json={"target": "debug.echo", "schedule": NOON} | fields)
    assert answer.status_code == 200, answer.json
    return answer.json["forecast"], [each for each in answer.json.get("warnings", ()) if "The effect" in each]


def exactly(client, task=None, **fields):
    """Return the result of a dry run that reads all tasks."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(forecast, "MAX_LIVE_TASKS", 1000)
        patch.setattr(forecast, "MAX_AGE", -forecast.MAX_AGE)
        return try_out(client, task, **fields)


def test_a_dry_run_adds_its_task_and_the_newest_ones_to_the_stored_loads(client, register, crowd, still_clock):
    forecast.store()
    assert try_out(client) == exactly(client)
    assert try_out(client)[0]["added"] == []
    still_clock.advance(1)
    newest = register(schedule=NOON)
    effect, warnings = try_out(client)
    assert ([minute[11:16] for minute in effect["added"]], warnings) == (["12:00"], [])
    assert try_out(client, newest, schedule=EVENING) == exactly(client, newest, schedule=EVENING)
    for _ in range(LIVE):
        register(schedule=NOON)
    assert try_out(client)[1] == [dry_run.NEW_TASKS]


@pytest.mark.parametrize(
    ("seconds", "fields"),
    [
        (90, {"schedule": NOON}),
        (0.2, {"schedule": NOON}),
        (90, {"schedule": NOON, "jitter": 600}),
        (90, {"schedule": HOURLY, "jitter": 600}),
        (90, {"schedule": {"type": "once", "in": 7203}}),
    ],
)
def test_an_edited_task_does_not_count_twice(client, register, crowd, still_clock, seconds, fields):
    task = register(**fields)
    set_duration(task, seconds)
    forecast.store()
    for change in ({"schedule": EVENING}, {"priority": 9}, {"description": "only words"}):
        assert try_out(client, task, **change) == exactly(client, task, **change)
    still_clock.advance(3)
    assert try_out(client, crowd, schedule=EVENING) == exactly(client, crowd, schedule=EVENING)


def test_the_runs_of_the_task_count_from_now_although_the_stored_loads_are_older(client, crowd, still_clock):
    forecast.store()
    still_clock.advance(300)
    assert try_out(client, schedule={"type": "once", "in": 86_300})[0]["runs"] == 1


@pytest.mark.parametrize("stored", ["nothing", "outdated", "by 0.6.0", "by 0.6.0 after an upgraded beat"])
def test_a_dry_run_works_without_stored_loads_and_warns_if_it_leaves_tasks_out(client, crowd, still_clock, stored):
    if stored != "nothing":
        forecast.store()
        outlook = db.run_in_transaction(forecast.stored)
        still_clock.advance(0 if stored == "by 0.6.0" else 720)
    if "0.6.0" in stored:
        old_loads = db.run_in_transaction(lambda session: session.scalar(select(StoredForecast.baseline)))
        forecast.save(replace(outlook, start=db.run_in_transaction(db.now)))
        if "after" in stored:
            db.run_in_transaction(lambda session: session.execute(update(StoredForecast).values(baseline=old_loads)))
    effect, warnings = try_out(client)
    assert (effect["runs"], warnings) == (1, [dry_run.PARTIAL.format(LIVE)])
    assert effect["after"]["utilization"] == pytest.approx((LIVE + 1) * 1.8 / 120, rel=0.01)
    assert client.post(f"{TASKS}?dry_run=1", json={"target": "nobody.knows", "schedule": NOON}).status_code == 422


def test_a_small_installation_gets_an_exact_dry_run_right_after_an_edit(client, crowd, monkeypatch):
    monkeypatch.setattr(forecast, "MAX_LIVE_TASKS", 20)
    forecast.store()
    client.patch(f"{TASKS}/{crowd['id']}", json={"schedule": EVENING})
    assert try_out(client) == exactly(client)


@pytest.mark.parametrize("restriction", [{"queues": ["default"]}, {"labels": {"team": "a"}}])
def test_the_stored_loads_reveal_nothing_to_a_restricted_key(client, app, register, crowd, restriction):
    register(schedule=HOURLY, queue="payroll")  # it has no worker, so all its runs are late
    forecast.store()
    key = client.post("/api/v1/keys", json={"name": "a", "role": "editor", **restriction}).json["key"]
    restricted = app.test_client()
    restricted.environ_base["HTTP_AUTHORIZATION"] = f"Bearer {key}"
    assert try_out(client)[0]["before"]["late_minutes"] == 24
    effect, warnings = try_out(restricted, labels={"team": "a"})
    assert effect["before"]["late_minutes"] == 0
    assert bool(warnings) == ("labels" in restriction)


def test_a_short_forecast_of_many_tasks_is_a_part_of_the_stored_one(client, register, crowd, still_clock):
    for _ in range(2 * LIVE):
        set_duration(register(schedule=HOURLY | {"every": 600}), 5)
    exact = get_forecast(client, minutes=1439)
    forecast.store()
    register(schedule=HOURLY)
    short = get_forecast(client, minutes=1439)
    assert (short["minutes"], short["runs"], short["skipped_tasks"]) == (1439, exact["runs"], 0)
    still_clock.advance(120)
    later = get_forecast(client, minutes=30)
    assert later["by_minute"]["late"] == exact["by_minute"]["late"][2:32]
    assert later["more"] >= 0


def test_a_request_without_a_stored_forecast_reads_the_first_batch_and_reports_the_rest(client, register, monkeypatch):
    monkeypatch.setattr(batches, "SIZE", 3)
    for hours in range(5, 0, -1):
        register(name=f"in-{hours}", schedule={"type": "once", "in": hours * 3600})
    outlook = get_forecast(client)
    assert (outlook["runs"], outlook["skipped_tasks"]) == (3, 2)
    agenda = forecast.compute_agenda(db.transaction, batches.Filter(queue="default"))
    assert [entry.examples for entry in agenda.by_minute.values()] == [["in-1"], ["in-2"], ["in-3"]]
    assert agenda.skipped_tasks == 2


def test_small_batches_give_the_same_forecast_as_one(client, register, crowd, monkeypatch):
    monkeypatch.setattr(forecast, "MAX_LIVE_AGENDA", 0)
    previous = crowd["name"]
    for number in range(4):
        previous = register(name=f"step-{number}", schedule={"type": "after", "task": previous})["name"]
        set_duration(register(schedule=HOURLY | {"every": 3600 + number}), 20)
    client.post(f"{TASKS}/{register(schedule=EVENING)['id']}/pause", json={"for": 60})
    forecast.store()
    whole = get_forecast(client), db.run_in_transaction(forecast.stored).agenda
    assert whole[0]["late_periods"]
    monkeypatch.setattr(spool, "PART_SIZE", 2)
    forecast.store(batches.Pace(size=3))
    assert (get_forecast(client), db.run_in_transaction(forecast.stored).agenda) == whole


@pytest.mark.real_timeouts
def test_a_forecast_that_timed_out_is_repeated_with_smaller_batches_and_more_time(crowd):
    routine = Forecaster(lambda: {0})
    routine.pace.seconds = 0.05
    with db.transaction() as session:
        session.execute(text("LOCK TABLE durations"))
        assert not routine.turn()
    assert routine.outage.text == f"forecaster waits: {errors.TimedOut.reason}"
    assert routine.pace == batches.Pace(size=batches.SIZE // 2, seconds=0.1)


@pytest.mark.parametrize("analyzed", ["when full", "when empty"])
def test_no_request_reads_a_tenth_of_the_due_tasks(analyze, register, crowd, fields, monkeypatch, analyzed):
    count = 5_000
    monkeypatch.setattr(batches, "SIZE", 20)
    if analyzed == "when empty":
        analyze("tasks, durations, task_terms")
    follower = register(schedule={"type": "after", "task": crowd["name"]})
    copy_task(follower, count // 2)
    copy_task(register(schedule=HOURLY), count // 2)
    if analyzed == "when full":
        analyze("tasks, durations, task_terms")
    rare = Actor(id="a", name="a", role=Role.EDITOR, via=Via.API, labels={"team": "a"})

    def rows_read(step, actor=None):
        with db.transaction(actor) as session:
            before = session.scalar(ROWS_READ)
            step(session, db.now(session))
            return session.scalar(ROWS_READ) - before

    def agenda(**wanted):
        return lambda session, _: forecast.compute_agenda(lambda: nullcontext(session), batches.Filter(**wanted))

    steps = {
        "new task": lambda session, now: dry_run.create(session, now, fields(labels={"team": "a"})),
        "edit": lambda session, now: dry_run.change(session, now, UUID(crowd["id"]), {"priority": 1}),
        "forecast": lambda session, _: forecast.current(lambda: nullcontext(session), 600),
        "agenda of a label": agenda(label=[("team", "a")]),
        "agenda of a queue": agenda(queue="unused"),
    }
    rows = {name: rows_read(step) for name, step in steps.items()}
    forecast.store(batches.Pace(size=count))
    rows |= {f"{name}, stored": rows_read(step) for name, step in steps.items()}
    rows |= {f"{name}, restricted": rows_read(step, rare) for name, step in steps.items()}
    assert rows["new task"] > LIVE
    assert {name: number for name, number in rows.items() if number > count / 10} == {}

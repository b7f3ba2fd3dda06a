"""The forecast with a real database: the results of the API and the pages."""

from dataclasses import replace
from datetime import datetime, timedelta

import pytest
from sqlalchemy import text, update
from support.forecasting import NOON, add_worker_for_a_day, get_forecast, set_duration

from app import db, forecast
from app.forecast import calculation
from app.models import Target, Task
from app.tasks.system import canary
from workers.node import announcements
from workers.node.autoscaler import ScalingPolicy

TASKS = "/api/v1/tasks"
MINUTELY = {"type": "cron", "expression": "* * * * *"}
MINUTE = timedelta(minutes=1)


def test_the_forecast_names_late_periods_and_the_sufficient_number_of_processes(client, register):
    add_worker_for_a_day(2, "default")
    for number in range(60):
        set_duration(register(name=f"noon-{number}", schedule=NOON), 2.0)
    register(schedule=MINUTELY)
    outlook = get_forecast(client)
    [late_period] = outlook["late_periods"]
    assert (late_period["queue"], late_period["since"][11:16], late_period["until"][11:16]) == (
        "default",
        "12:00",
        "12:01",
    )
    assert late_period["max_wait_seconds"] == pytest.approx(60, abs=1)
    assert late_period["excess_seconds"] == pytest.approx(late_period["max_wait_seconds"] - 10)
    assert 45 < late_period["runs"] <= 61
    cause = late_period["causes"][0]
    assert cause["schedule"] == "Every day at 12:00, UTC"
    assert (cause["tasks"], cause["runs"], cause["example"][:5]) == (60, 60, "noon-")
    assert late_period["enough_processes"] == 13  # four rounds of 2 s, and one more process for the last run
    noon = outlook["by_minute"]["late"].index(max(outlook["by_minute"]["late"]))
    assert outlook["by_minute"]["due"][noon] == 61
    assert outlook["by_minute"]["work_seconds"][noon] == pytest.approx(120, abs=3)
    assert outlook["by_minute"]["capacity"] == 120
    assert outlook["runs"] == 1440 + 60


AT_NOON = "2026-01-01T12:00:40Z"
DAILY = {
    "cron": NOON,
    "rule": {"type": "rrule", "rule": "FREQ=DAILY", "starts": AT_NOON},
    "named": {"type": "rrule", "rule": "FREQ=DAILY;BYHOUR=12;BYMINUTE=0", "starts": AT_NOON},
    "interval": {"type": "interval", "every": 86_400, "anchor": AT_NOON},
}


@pytest.mark.parametrize("schedule", DAILY.values(), ids=DAILY)
@pytest.mark.parametrize("ago", [-70, -1, 0, 1, 20, 60])
def test_the_forecast_contains_daily_tasks_at_any_time_of_the_day(register, schedule, ago):
    """It must contain the slot in the current minute and the one a day later."""
    slot = datetime.fromisoformat(register(schedule=schedule)["next_run_at"])
    now = slot + timedelta(seconds=ago)
    with db.transaction() as session:
        if ago > 0:  # the slot of today was already fired
            session.execute(update(Task).values(next_run_at=slot + timedelta(days=1)))
        outlook = forecast.read(session, now).compute()
    [queue] = outlook.queues
    [minute] = [minute for minute, due in enumerate(queue.due_runs) if due]
    assert queue.due_runs[minute] == 1
    assert len(queue.due_runs) == outlook.minutes == forecast.DAY
    first, last = outlook.time_of(minute), outlook.time_of(minute + 1)
    assert any(first <= slot + timedelta(days=day) < last for day in (0, 1))


def test_a_due_run_that_has_not_started_counts_in_the_next_minute(register):
    register(schedule={"type": "once", "at": "2090-01-01T12:00:40Z"})
    for clock, counts in (("11:58:59", 1), ("11:59:30", 1), ("12:00:00", 1), ("12:00:30", 1)):
        with db.transaction() as session:
            outlook = forecast.read(session, datetime.fromisoformat(f"2090-01-01T{clock}Z")).compute()
        assert [queue.due_runs.count(1) for queue in outlook.queues] == [1] * counts


def test_tasks_that_run_now_or_soon_are_in_the_forecast(client):
    add_worker_for_a_day(1, "default")
    for schedule in ({"type": "now"}, {"type": "once", "at": "2026-01-01T00:00:00Z"}):
        answer = client.post(f"{TASKS}?dry_run=1", json={"target": "debug.echo", "schedule": schedule})
        assert answer.json["forecast"]["runs"] == 1


def test_with_the_suggested_number_of_processes_no_run_is_late(client, register):
    add_worker_for_a_day(2, "default")
    for number in range(24):
        set_duration(register(name=f"noon-{number}", schedule=NOON), 1.0)
    [late_period] = get_forecast(client)["late_periods"]
    new_details = "jsonb_set(details, '{most}', to_jsonb(CAST(:n AS int)))"
    for number, periods in ((late_period["enough_processes"], 0), (late_period["enough_processes"] - 1, 1)):
        with db.transaction() as session:
            session.execute(text(f"UPDATE nodes SET details = {new_details}"), {"n": number})
        assert len(get_forecast(client)["late_periods"]) == periods


def test_runs_with_unknown_durations_count_as_0_s_and_their_share_is_shown(client, register):
    add_worker_for_a_day(1)
    register(schedule=MINUTELY)
    assert get_forecast(client)["unknown_duration_ratio"] == 1.0
    like_it = register(schedule={"type": "once", "at": "2099-01-01T00:00:00Z"})
    set_duration(like_it, 30.0)  # another task with the same target
    outlook = get_forecast(client)
    assert outlook["unknown_duration_ratio"] == 0
    assert outlook["queues"][0]["work_seconds"] == pytest.approx(1440 * 30, rel=0.01)


def test_an_autoscaling_worker_counts_with_its_maximum_and_an_absent_worker_does_not_count(client, register):
    register(schedule=MINUTELY)
    assert get_forecast(client)["queues"][0]["max_wait_seconds"] is None  # no worker is present
    assert get_forecast(client)["queues"][0]["late_minutes"] == 1440
    add_worker_for_a_day(2, "default", most=8)
    add_worker_for_a_day(3, "other", name="v")
    queue = get_forecast(client)["queues"][0]
    assert (queue["processes"], queue["late_minutes"]) == (8, 0)
    with db.transaction() as session:
        session.execute(text("UPDATE nodes SET seen_at = now() - interval '6 s'"))
    assert get_forecast(client)["queues"][0]["processes"] == 0


def test_paused_tasks_are_omitted_and_external_runs_need_no_processes(client, register, monkeypatch):
    from app import settings  # noqa: PLC0415 - only after the environment stands

    changed_settings = settings.load().model_copy(update={"PUNCTUAL_EXTERNAL_TARGETS": (("billing.*", "billing"),)})
    monkeypatch.setattr(settings, "load", lambda: changed_settings)
    paused = register(schedule=MINUTELY)
    client.post(f"{TASKS}/{paused['id']}/pause")
    register(target="billing.charge", schedule=MINUTELY)
    [queue] = get_forecast(client)["queues"]
    assert queue["name"] == "billing"
    assert queue["external"]
    assert (queue["runs"], queue["work_seconds"], queue["late_minutes"]) == (1440, 0, 0)


def test_the_forecast_can_be_limited_to_a_queue(client, register):
    add_worker_for_a_day(1, "default")
    register(schedule=MINUTELY)
    register(schedule=MINUTELY, queue="reports")
    outlook = get_forecast(client, queue="default", minutes=15)
    assert [queue["name"] for queue in outlook["queues"]] == ["default"]
    assert (outlook["minutes"], len(outlook["by_minute"]["due"]), outlook["runs"]) == (15, 15, 15)
    assert outlook["late_periods"] == []
    for wrong in ({"minutes": 0}, {"minutes": 1441}, {"minutes": "x"}):
        assert client.get("/api/v1/forecast", query_string=wrong).status_code == 422


def test_a_restricted_key_sees_only_the_load_of_its_own_tasks(app, client, register):
    add_worker_for_a_day(1)
    register(labels={"team": "billing"}, schedule=MINUTELY)
    register(labels={"team": "sales"}, schedule=NOON, name="secret")
    key = client.post("/api/v1/keys", json={"name": "k", "role": "editor", "labels": {"team": "billing"}}).json
    team_client = app.test_client()
    team_client.environ_base["HTTP_AUTHORIZATION"] = f"Bearer {key['key']}"
    outlook = get_forecast(team_client)
    assert (outlook["restricted"], outlook["runs"]) == (True, 1440)
    body = {"target": "debug.echo", "schedule": NOON, "labels": {"team": "billing"}}
    answer = team_client.post(f"{TASKS}?dry_run=1", json=body)
    assert "secret" not in answer.text
    assert team_client.post(f"{TASKS}?dry_run=1", json=body | {"labels": {}}).status_code == 403


def test_the_forecast_contains_the_processes_that_are_needed_soon(client, register):
    for number in range(40):
        set_duration(register(name=f"m-{number}", schedule=MINUTELY), 3.0)
    with db.transaction() as session:
        [queue] = forecast.read(session, db.now(session)).compute().queues
    assert queue.processes_needed == 10  # four rounds begin at 0, 3, 6 and 9 s


def test_asynchronous_runs_need_no_process(client, register):
    for number in range(40):
        set_duration(register(name=f"m-{number}", schedule=MINUTELY), 30.0)
    add_worker_for_a_day(1, "default")
    assert get_forecast(client)["queues"][0]["late_minutes"] == 1440
    with db.transaction() as session:
        session.execute(update(Target).where(Target.name == "debug.echo").values(is_async=True))
    assert get_forecast(client)["queues"][0]["late_minutes"] == 0


def test_a_worker_announces_its_maximum_number_of_processes():
    class Pool:
        num_processes = 2

    class Scaler:
        capacity = max_load = 8
        policy = ScalingPolicy(min_processes=2, max_processes=8, cooldown=30)

    class Controller:
        autoscaler = Scaler()

    class Consumer:
        pool, controller = Pool(), Controller()

        def lacks_broker(self):
            return False

    assert announcements._details(Consumer())["most"] == 8
    Consumer.controller.autoscaler = None
    assert announcements._details(Consumer())["most"] == 2


def test_the_stored_forecast_covers_a_thousand_mixed_tasks(client, monkeypatch):
    from bench import mixed  # noqa: PLC0415 - only after the environment stands

    monkeypatch.setattr(calculation, "TIMEOUT_SECONDS", 20.0)
    mixed.fill(1_000)
    forecast.store()
    whole_outlook = get_forecast(client)
    assert whole_outlook["skipped_tasks"] == 0
    assert whole_outlook["runs"] > 10_000


def test_the_forecast_does_not_count_canaries(client, database, register):
    add_worker_for_a_day(2, "default", "punctual")
    with db.transaction() as session:
        canary.sync(session, db.now(session))
    assert get_forecast(client)["runs"] == 0
    register(schedule=NOON)
    assert get_forecast(client)["runs"] == 1


@pytest.mark.usefixtures("frozen_clock")  # forecasts that start in different minutes may differ
def test_the_stored_forecast_is_used_until_it_is_outdated(client, register):
    add_worker_for_a_day(1, "default")
    a_job = register(schedule=NOON, overlap="allow")
    set_duration(a_job, 20.0)
    register(schedule=MINUTELY, queue="nowhere")  # this queue has no worker, so its waits are infinite
    for _ in range(3):
        set_duration(register(schedule=NOON, overlap="allow"), 20.0)
    computed = get_forecast(client)
    assert [each["queue"] for each in computed["late_periods"]] == ["nowhere", "default"]
    forecast.store()
    register(schedule=MINUTELY)
    stored = get_forecast(client)
    assert stored["queues"] == computed["queues"]
    assert [each["causes"] for each in stored["late_periods"]] == [each["causes"] for each in computed["late_periods"]]
    with db.transaction() as session:
        old = forecast.stored(session)
    forecast.save(replace(old, start=old.start - forecast.MAX_AGE - MINUTE))
    assert get_forecast(client)["runs"] > computed["runs"]


def test_a_restricted_key_does_not_get_the_stored_forecast_of_all_tasks(client, app, register):
    register(schedule=MINUTELY, queue="payroll")
    forecast.store()
    key = client.post("/api/v1/keys", json={"name": "a", "role": "viewer", "queues": ["default"]}).json["key"]
    restricted = app.test_client()
    restricted.environ_base["HTTP_AUTHORIZATION"] = f"Bearer {key}"
    assert [each["name"] for each in get_forecast(client)["queues"]] == ["payroll"]
    assert get_forecast(restricted)["queues"] == []

"""A join uses all the data of its period and no other, and continues after a repair."""

import re
from concurrent.futures import Future, ThreadPoolExecutor
from datetime import datetime, timedelta
from zoneinfo import ZoneInfo

import pytest
from support.chains import after
from support.routes import browser  # noqa: F401 - a fixture
from support.system import API
from support.waits import (
    DAY,
    HOUR,
    MANUAL,
    WAIT,
    act,
    at,
    cron,
    daily,
    go_to,
    grid,
    job,
    outcome,
    page,
    retry,
    states,
    wait,
    with_waits,
)

thorough, slow = pytest.mark.thorough, pytest.mark.slow
on_shards = pytest.mark.parametrize("shard_count", [1, pytest.param(2, marks=slow)])


@pytest.fixture
def system(system):
    with with_waits(system):
        yield system


ALL = {"catchup": {"policy": "all"}}


def join(system, rates="0 1 * * *", kwargs=None, **fields):
    kwargs = {"tasks": ["orders", "rates"]} | (kwargs or {})
    return {
        "rates": job(system, "rates", cron(rates), shard=0),
        "orders": job(system, "orders", cron("0 2 * * *"), shard=1),
        "ready": wait(system, name="ready", kwargs=kwargs, schedule=after("orders"), shard=0, **fields),
        "report": job(system, "report", after("ready"), shard=1),
    }


def accepted(system, ready):
    """Return the slots that the last run of a wait has accepted, by task."""
    return {run["task_name"]: run["scheduled_for"] for run in system.runs(ready)[-1]["result"]["runs"]}


# An input that is due after its wait


@slow
@on_shards
def test_a_wait_waits_for_a_later_input_and_its_timeout_counts_from_there(system):
    tasks = join(system, "0 5 * * *")
    for day in (1, 2):
        at(system, day, 2, seconds=20)
        assert states(system, tasks["ready"])[-1] == "retrying"
        assert system.runs(tasks["ready"])[-1]["error"] is None
        at(system, day, 5)
        assert accepted(system, tasks["ready"])["rates"] == system.runs(tasks["rates"])[-1]["scheduled_for"]
    assert states(system, tasks["report"]) == ["succeeded"] * 2
    system.broken.add("rates")
    at(system, 3, 2)
    at(system, 3, 5, seconds=2)
    assert states(system, tasks["ready"])[-1] == "running"
    assert outcome(system, tasks["ready"], within=4) == "rates (failed)."


@thorough
@pytest.mark.parametrize(("hour", "ahead", "day"), [(5, 0, 1), (11, "9h", 2), (11, None, 1)])
def test_ahead_decides_which_day_counts(system, hour, ahead, day):
    tasks = join(system, f"0 {hour} * * *", {"ahead": ahead})
    for each in (1, 2):
        at(system, each, 2)
        at(system, each, hour)
    assert accepted(system, tasks["ready"])["rates"] == system.runs(tasks["rates"])[day - 1]["scheduled_for"]


@thorough
@pytest.mark.parametrize("ahead", ["soon", -1, True, "2d", [1]])
def test_saving_refuses_an_ahead_that_is_no_duration(system, ahead):
    fields = {"target": WAIT, "kwargs": {"tasks": ["rates"], "ahead": ahead}, "schedule": MANUAL}
    answer = system.client.post(f"{API}/tasks", json=fields)
    assert (answer.status_code, list(answer.json["errors"]["kwargs"])) == (422, ["ahead"])


@thorough
def test_the_grid_shows_the_later_input_beside_its_wait_on_each_page(system, browser):
    tasks = join(system, "30 2 * * *")
    for day in (1, 2):
        at(system, day, 2)
        at(system, day, 2.5)
        system.broken.add("rates")
    for viewed in ("report", "rates"):
        rows = grid(browser, tasks[viewed])
        assert rows["rates"][:2] == ["succeeded", "failed"], viewed
        assert rows["report"][:2] == ["succeeded", "missing: rates failed"], viewed


def next_day_of(hours, start):
    """Return the zone, start and end of a coming day. Each kind comes within seven months on one half of the earth."""
    for days in range(2, 250):
        for zone in ("Europe/Berlin", "Australia/Sydney"):
            midnight = datetime.combine(start.date() + timedelta(days=days), datetime.min.time(), ZoneInfo(zone))
            begin, end = (time.timestamp() - start.timestamp() for time in (midnight, midnight + timedelta(days=1)))
            if end - begin == hours * HOUR:
                return zone, begin, end
    raise AssertionError


@slow
@pytest.mark.parametrize("hours", [23, 25])
def test_a_daily_report_has_each_hour_of_the_day_on_which_the_clocks_change(system, hours):
    zone, begin, end = next_day_of(hours, system.clock.start)
    go_to(system, begin + 60)
    hourly = job(system, "import", cron("0 * * * *", zone), **ALL)
    ready = wait(system, "import", name="ready", schedule=cron("0 0 * * *", zone))
    system.broken.add("import")
    for time in range(int(begin) + HOUR, int(end) + 1, HOUR):
        go_to(system, time)
        system.broken.clear()
    assert len(system.runs(hourly)) == hours
    assert outcome(system, ready).endswith("is failed).")
    retry(system, system.runs(hourly)[0])
    assert states(system, ready) == ["succeeded"]


# The default timeout


@thorough
def test_a_new_wait_gets_two_hours_but_at_most_its_period(system):
    job(system, "often", cron("*/10 * * * *"))
    schedules = [cron("0 2 * * *"), MANUAL, after("often"), daily(system, 0, every=HOUR)]
    items = [{"target": WAIT, "kwargs": {"tasks": ["often"]}, "schedule": each} for each in schedules]
    assert [system.create(**item)["timeout"] for item in items] == [7200, 7200, 600, 3600]
    assert [task["timeout"] for task in system.create_all(items)] == [7200, 7200, 600, 3600]
    named = [item | {"name": f"wait {number}"} for number, item in enumerate(items[:3])]
    system.post("/tasks/import", items=named)
    assert len(system.post("/tasks/import", items=named)["unchanged"]) == 3
    assert system.create(**items[2], timeout=7200)["timeout"] == 7200


@thorough
def test_a_wait_with_the_default_timeout_ends_before_its_next_period(system):
    job(system, "import", MANUAL)
    ready = system.create(target=WAIT, kwargs={"tasks": ["import"]}, schedule=daily(system, 0, every=20))
    system.run_for(42)
    assert states(system, ready) == ["failed", "failed", "running"]


# Inputs whose runs each have their own work


def load_hours(system, broken_hours, failing="import"):
    for hour in range(1, 7):
        system.broken = {failing} if hour in broken_hours else set()
        at(system, 0, 12 + hour, seconds=2)
    system.broken = set()


@slow
@pytest.mark.parametrize(("fields", "expected"), [(ALL, "failed"), pytest.param({}, "succeeded", marks=thorough)])
def test_a_failed_hour_stops_the_report_until_its_retry_only_with_the_policy_all(system, browser, fields, expected):
    hourly = job(system, "import", cron("0 * * * *"), **fields)
    ready = wait(system, "import", name="ready", schedule=cron("0 18 * * *"))
    report = job(system, "report", after("ready"))
    load_hours(system, {2})
    failed = system.runs(hourly)[1]
    assert system.ended(ready)[0]["state"] == expected
    if fields:
        assert outcome(system, ready) == f"import (its run for {failed['scheduled_for']} is failed)."
        assert grid(browser, report)["import"][0].startswith("failed")
        act(system, hourly, "run")
        system.run_for(12)
        assert not system.runs(report)
    retry(system, failed)
    assert states(system, report) == ["succeeded"]


@slow
@pytest.mark.parametrize(("shard_count", "failing"), [(1, "import"), (1, "load"), (2, "import")])
def test_each_hour_must_pass_the_whole_chain_even_after_a_retry_with_other_arguments(system, failing):
    tasks = {"import": job(system, "import", cron("0 * * * *"), shard=0, **ALL)}
    tasks["load"] = job(system, "load", after("import"), shard=1)
    ready = wait(system, "load", name="ready", schedule=cron("0 18 * * *"), shard=0)
    load_hours(system, {2}, failing)
    assert outcome(system, ready).endswith("is failed).")
    system.broken.add("load")
    retry(system, system.runs(tasks[failing])[1], kwargs={"name": "load" if failing == "load" else "fixed"})
    assert states(system, ready) == ["failed"]
    system.broken.clear()
    retry(system, system.runs(tasks["load"])[-1])
    assert states(system, ready) == ["succeeded"]


@slow
def test_skipped_hours_failed_trials_and_the_previous_period_are_no_obstacle(system):
    hourly = job(system, "import", cron("0 * * * *"), **ALL)
    ready = wait(system, "import", schedule=cron("0 14,18 * * *"))
    system.broken.add("import")
    at(system, 0, 13)
    at(system, 0, 14)
    at(system, 0, 14.5, seconds=0)
    act(system, hourly, "run")
    act(system, hourly, "skip")
    system.ended(hourly)
    system.broken.clear()
    for hour in range(15, 19):
        at(system, 0, hour)
    assert "by_user" in states(system, hourly)
    assert states(system, ready) == ["failed", "succeeded"]


@thorough
def test_a_cancelled_hour_stops_the_report(system):
    hourly = job(system, "import", cron("0 * * * *"), retry={"max_attempts": 20}, **ALL)
    ready = wait(system, "import", schedule=cron("0 14 * * *"))
    system.broken.add("import")
    at(system, 0, 13, seconds=1)
    system.post(f"/runs/{system.runs(hourly)[0]['id']}/cancel")
    system.broken.clear()
    at(system, 0, 14)
    assert outcome(system, ready).endswith("is cancelled).")


@slow
def test_after_six_bad_hours_only_the_last_report_starts_by_itself(system):
    rates = job(system, "rates", cron("10 * * * *"), **ALL)
    job(system, "orders", cron("0 * * * *"), **ALL)
    ready = wait(system, "orders", "rates", name="ready", schedule=after("orders"), overlap="allow")
    report = job(system, "report", after("ready"))
    system.broken.add("rates")
    for hour in range(13, 19):
        at(system, 0, hour)
        at(system, 0, hour + 1 / 6)
    system.broken.clear()
    assert len(system.post("/runs/bulk/retry", task_id=rates["id"])["warnings"]) == 5
    system.run_for(20)
    assert states(system, ready) == [*["failed"] * 5, "succeeded"]
    assert system.post("/runs/bulk/retry", task_id=ready["id"])["runs"] == 5
    system.run_for(20)
    assert states(system, report) == ["succeeded"] * 6
    for run in system.runs(ready):
        assert {each["scheduled_for"][:13] for each in run["result"]["runs"]} == {run["scheduled_for"][:13]}


# The automatic retry


def time_out(system, **fields):
    tasks = join(system, **fields)
    system.broken.add("rates")
    at(system, 1, 1)
    at(system, 1, 2)
    at(system, 1, 8)
    system.broken.clear()
    assert states(system, tasks["ready"]) == ["failed"]
    return tasks


@on_shards
def test_a_repair_continues_the_pipeline_once(system):
    tasks = time_out(system)
    assert "warnings" not in retry(system, system.runs(tasks["rates"])[0])
    assert states(system, tasks["report"]) == ["succeeded"]
    assert retry(system, system.runs(tasks["ready"])[0])["state"] == "succeeded"
    assert states(system, tasks["report"]) == ["succeeded"]
    assert system.runs(tasks["ready"])[0]["attempt"] == 2


@thorough
@pytest.mark.parametrize("seconds", [0, 2, 5])
def test_a_script_that_retries_the_input_and_then_the_wait_gets_one_report(system, seconds):
    tasks = time_out(system)
    retry(system, system.runs(tasks["rates"])[0], seconds)
    retry(system, system.runs(tasks["ready"])[0])
    assert states(system, tasks["report"]) == ["succeeded"]


@thorough
@pytest.mark.parametrize("guard", ["later period", "paused", "expired", "report has run", "chain restarts"])
def test_a_wait_is_not_retried(system, guard):
    tasks = time_out(system, expires=HOUR if guard == "expired" else None)
    if guard == "later period":
        act(system, tasks["orders"], "pause")
        at(system, 2, 3)
    elif guard == "paused":
        act(system, tasks["ready"], "pause")
    elif guard == "report has run":
        act(system, tasks["report"], "run")
    elif guard == "chain restarts":
        system.patch(f"/tasks/{tasks['orders']['id']}", target="debug.echo")
        system.worker.durations["debug.echo"] = 20
        act(system, tasks["orders"], "run")
    retry(system, system.runs(tasks["rates"])[0], seconds=40)
    assert states(system, tasks["ready"])[0] == "failed"
    assert len(system.runs(tasks["report"])) == (guard in {"report has run", "chain restarts"})


@thorough
def test_the_repair_of_yesterday_does_not_hide_the_wait_of_today(system):
    tasks = join(system)
    for day, broken in ((1, "orders"), (2, "rates")):
        system.broken = {broken}
        at(system, day, 1, seconds=1)
        at(system, day, 2)
    system.broken = set()
    retry(system, system.runs(tasks["orders"])[0], seconds=4, kwargs={"name": "fixed"})
    retry(system, system.runs(tasks["rates"])[1])
    assert states(system, tasks["report"]) == ["succeeded"] * 2


@thorough
def test_a_manual_run_that_has_failed_on_its_way_does_not_replace_the_wait(system):
    rates, orders = job(system, "rates", cron("0 2 * * *")), job(system, "orders", cron("0 2 * * *"))
    job(system, "clean", after("orders"))
    ready = wait(system, "clean", "rates", schedule=after("clean"))
    system.broken.add("rates")
    at(system, 1, 2)
    system.broken = {"clean"}
    act(system, orders, "run")
    system.run_for(3)
    retry(system, system.runs(rates)[0])
    assert states(system, ready) == ["succeeded"]


@thorough
@pytest.mark.parametrize(("day", "expected"), [(0, "succeeded"), (2, "failed")])
def test_a_wait_without_periods_is_retried_only_for_a_day(system, day, expected):
    rates, ready = job(system, "rates", cron("0 13 * * *")), wait(system, "rates", schedule=MANUAL)
    system.broken.add("rates")
    at(system, 0, 13, seconds=1)
    act(system, ready, "run")
    system.ended(ready)
    system.broken.clear()
    at(system, day, 20, seconds=1)
    retry(system, system.runs(rates)[0])
    assert states(system, ready) == [expected]


@thorough
def test_a_late_heartbeat_repairs_no_check_and_counts_for_the_next_one(system):
    heartbeat = job(system, "backup-done", MANUAL)
    check = wait(system, "backup-done", schedule=cron("0 6 * * *"))
    at(system, 1, 6)
    at(system, 2, 5)
    act(system, heartbeat, "run")
    system.run_for(15)
    at(system, 2, 6)
    assert states(system, check) == ["failed", "succeeded"]


@thorough
def test_a_wait_that_cannot_succeed_in_its_timeout_is_retried_only_once(system):
    job(system, "import", daily(system, 0))
    ready = wait(system, "import", schedule=daily(system, 2), timeout=1)
    system.worker.process.loop.set_default_executor(Unanswering())
    system.run_for(30)
    assert [(run["state"], run["attempt"]) for run in system.runs(ready)] == [("failed", 2)]


class Unanswering(ThreadPoolExecutor):
    def submit(self, *_):
        return Future()


@thorough
def test_the_retry_in_a_grid_acts_on_the_period_that_it_names(system, browser):
    tasks = join(system)
    for name, until in (("rates", -2 * DAY), ("orders", -DAY)):
        act(system, tasks[name], "backfill", since=system.clock.at(-4 * DAY), until=system.clock.at(until))
    system.broken.add("rates")
    system.run_for(20)
    runs = {run["id"]: datetime.fromisoformat(run["scheduled_for"]) for run in system.runs(tasks["ready"])}
    text = page(browser, f"/tasks/{tasks['rates']['id']}/pipeline")
    buttons = re.findall(r'runs/([\w-]+)/retry" aria-label="Retry ready, (\d+).*?run\? ready, (\d+)', text)
    assert (len(runs), len(buttons)) == (3, 2)
    assert all(runs[run].day == int(column) == int(asked) for run, column, asked in buttons)

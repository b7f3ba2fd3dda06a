"""The pipeline grid shows each task's run of each period, or why there is none."""

import re

import pytest
from sqlalchemy import Engine, event
from support.callers import KEY
from support.chains import after
from support.routes import browser, sign_in  # noqa: F401 - `browser` is a fixture
from support.waits import DAY, HOUR, MANUAL, act, daily, go_to, grid, job, page, wait, with_waits

thorough, slow = pytest.mark.thorough, pytest.mark.slow
OK, PLANNED = "succeeded", "planned"


@pytest.fixture
def system(system):
    with with_waits(system):
        yield system


@pytest.fixture
def team(system, app):
    return sign_in(app, system.post("/keys", name="team", role="editor", labels={"team": "a"})["key"])


def live_through(system, *moments):
    for seconds in moments:
        go_to(system, seconds)
        system.run_for(8)


def join(system, rates=None, **fields):
    """Return the tasks of a daily join, whose imports are due after one and two hours."""
    return {
        "rates": job(system, "rates", rates or daily(system, HOUR), shard=0),
        "orders": job(system, "orders", daily(system, 2 * HOUR), shard=1, **fields),
        "ready": wait(system, "orders", "rates", name="ready", schedule=after("orders"), shard=0, **fields),
        "report": job(system, "report", after("ready"), shard=1, **fields),
    }


def night(system, day):
    live_through(system, day * DAY + HOUR, day * DAY + 2 * HOUR + 1)


@pytest.mark.parametrize("shard_count", [1, pytest.param(2, marks=thorough)])
def test_a_join_shows_its_runs_and_the_cause_of_a_missing_report(system, browser):
    tasks = join(system)
    night(system, 0)
    system.broken.add("rates")
    night(system, 1)
    expected = {
        "orders": [OK, OK, PLANNED],
        "rates": [OK, "failed", PLANNED],
        "ready": [OK, "failed: rates failed", PLANNED],
        "report": [OK, "missing: rates failed", PLANNED],
    }
    for task in tasks.values():
        assert grid(browser, task) == expected
    text = page(browser, f"/tasks/{tasks['report']['id']}/pipeline")
    (first, failed), [accepting, _] = system.runs(tasks["rates"]), system.runs(tasks["ready"])
    assert f'formaction="/runs/{failed["id"]}/retry"' in text
    assert f'formaction="/runs/{first["id"]}/retry"' not in text
    assert f'href="/runs/{first["id"]}">rates, ' in text.partition(f'id="accepted-{accepting["id"]}"')[2]


@thorough
def test_only_the_page_of_a_task_in_a_pipeline_loads_the_grid(system, browser):
    for task in join(system).values():
        assert f'data-source="/tasks/{task["id"]}/pipeline"' in page(browser, f"/tasks/{task['id']}")
    assert "/pipeline" not in page(browser, f"/tasks/{job(system, 'alone', MANUAL)['id']}")


@thorough
def test_the_columns_are_the_last_fourteen_slots_and_the_next_one(system, browser):
    first = job(system, "first", daily(system, 1, every=HOUR))
    job(system, "second", after("first"))
    live_through(system, 1)
    act(system, first, "pause")
    go_to(system, 20 * HOUR + 1800)
    act(system, first, "resume")
    live_through(system, 21 * HOUR + 1)
    paused = "missing: first was paused"
    assert grid(browser, first) == {
        "first": [*[paused] * 12, "skipped: paused", OK, PLANNED],  # a resume records only the last slot
        "second": [*[paused] * 13, OK, PLANNED],
    }


@thorough
def test_a_slot_that_an_outage_has_missed_has_no_run(system, browser):
    first = job(system, "first", daily(system, 1, every=HOUR))
    job(system, "second", after("first"))
    live_through(system, 1, 2 * HOUR + 60)
    assert grid(browser, first) == {
        "first": [OK, "missing: no run", OK, PLANNED],
        "second": [OK, "missing: first did not run", OK, PLANNED],
    }


@thorough
def test_before_a_change_of_schedule_the_runs_are_the_columns(system, browser):
    tasks = join(system)
    night(system, 0)
    night(system, 1)
    system.patch(f"/tasks/{tasks['orders']['id']}", schedule=daily(system, 60, every=HOUR))
    system.patch(f"/tasks/{tasks['rates']['id']}", schedule=daily(system, 30, every=600))
    for cells in grid(browser, tasks["report"]).values():
        assert [cell.partition(":")[0] for cell in cells] == [OK, OK, PLANNED]


@thorough
def test_a_chain_without_slots_has_a_column_for_each_run(system, browser):
    first = job(system, "first", MANUAL)
    job(system, "second", after("first"))
    job(system, "alarm", after("first", "failed"))
    assert grid(browser, first) == {"first": [], "alarm": [], "second": []}
    for _ in range(2):
        act(system, first, "run")
        system.run_for(4)
        system.broken.add("first")
    assert grid(browser, first) == {
        "first": [OK, "failed"],
        "alarm": ["not_due", OK],
        "second": [OK, "missing: first failed"],
    }
    system.post(f"/runs/{system.runs(first)[-1]['id']}/retry", kwargs={"name": "other"})
    system.run_for(4)
    assert [cell.partition(":")[0] for cell in grid(browser, first)["second"]] == [OK, OK]


@thorough
def test_a_manual_run_before_the_first_slot_has_its_own_column(system, browser):
    tasks = join(system)
    for name in ("rates", "orders"):
        act(system, tasks[name], "run")
        system.run_for(8)
    assert grid(browser, tasks["report"]) == {name: [OK, PLANNED] for name in tasks} | {
        "rates": ["succeeded: manual", PLANNED]
    }


@thorough
def test_an_hourly_input_shows_the_run_that_the_daily_wait_accepts(system, browser):
    tasks = join(system, rates=daily(system, HOUR - 60, every=HOUR))
    live_through(system, HOUR - 60, 2 * HOUR - 60, 2 * HOUR + 1, 3 * HOUR - 60)
    _, accepted, _ = system.runs(tasks["rates"])
    text = page(browser, f"/tasks/{tasks['report']['id']}/pipeline")
    linked = re.findall(r'class="mark" href="/runs/([^"]+)"[^>]*aria-label="rates', text)
    assert linked == [accepted["id"]]
    hourly = grid(browser, tasks["rates"])
    assert hourly["rates"] == [OK, OK, OK, PLANNED]
    assert hourly["report"] == hourly["orders"] == ["not_due", OK, "not_due", "not_due"]


@thorough
def test_yesterdays_run_is_marked_and_a_later_edit_does_not_rewrite_it(system, browser):
    tasks = join(system, rates=daily(system, 2 * HOUR + 1800))
    system.patch(f"/tasks/{tasks['ready']['id']}", kwargs=tasks["ready"]["kwargs"] | {"ahead": 0})
    live_through(system, 2 * HOUR + 1, 2 * HOUR + 1800, DAY + 2 * HOUR + 1)
    assert grid(browser, tasks["report"])["rates"][1] == "succeeded: 23 h earlier"
    act(system, tasks["rates"], "run")
    system.run_for(3)
    assert grid(browser, tasks["report"])["rates"][1] == "succeeded: 23 h earlier"


@thorough
@pytest.mark.parametrize(
    ("path", "body", "note"),
    [("/tasks/{task_id}/run", {}, "manual"), ("/runs/{id}/retry", {"kwargs": {"name": "other"}}, "repeat")],
)
def test_a_repair_replaces_the_failed_run_of_its_period(system, browser, path, body, note):
    tasks = join(system)
    system.broken.add("orders")
    night(system, 0)
    system.broken.clear()
    if note == "repeat":
        night(system, 1)
    system.post(path.format(**system.runs(tasks["orders"])[0]), **body)
    system.run_for(8)
    first_day = {name: cells[0] for name, cells in grid(browser, tasks["report"]).items()}
    assert first_day == dict.fromkeys(tasks, f"succeeded: {note}") | {"rates": OK}


@thorough
def test_a_report_that_a_trial_has_started_is_marked(system, browser):
    tasks = join(system)
    system.broken.add("orders")
    night(system, 0)
    act(system, tasks["orders"], "run", kwargs={"name": "trial"})
    system.run_for(8)
    found = grid(browser, tasks["report"])
    assert (found["orders"][0], found["report"][0]) == ("failed", "succeeded: other arguments")


@thorough
def test_the_cells_of_a_chain_show_the_same_slot_if_a_period_has_several(system, browser):
    daily_input = job(system, "input", daily(system, 1))
    wait(system, "input", "first", name="ready", schedule=after(job(system, "first", daily(system, 2, HOUR))["name"]))
    job(system, "report", after("ready"))
    live_through(system, 2)
    system.broken.add("first")
    live_through(system, HOUR + 2)
    found = grid(browser, daily_input)
    assert [found[name][0] for name in ("first", "ready", "report")] == ["failed", *["missing: first failed"] * 2]


@thorough
def test_the_next_period_shows_a_paused_or_deleted_input_and_the_past_keeps_its_accepted_runs(system, browser):
    tasks = join(system)
    night(system, 0)
    act(system, tasks["rates"], "pause")
    assert grid(browser, tasks["report"])["report"] == [OK, "planned: rates is paused"]
    system.call("DELETE", f"/tasks/{tasks['rates']['id']}")
    assert grid(browser, tasks["report"])["report"] == [OK, "planned: rates is unknown"]
    assert ">2 runs<" in page(browser, f"/tasks/{tasks['report']['id']}/pipeline")


@thorough
def test_a_backfill_adds_its_days(system, browser):
    tasks = join(system, rates={"type": "cron", "expression": "0 1 * * *"})
    system.patch(f"/tasks/{tasks['orders']['id']}", schedule={"type": "cron", "expression": "0 2 * * *"})

    def backfill(name, first, last):
        act(system, tasks[name], "backfill", since=system.clock.at(-first * DAY), until=system.clock.at(-last * DAY))
        system.run_for(10)

    backfill("rates", 1, 0)
    system.broken |= {"rates", "orders"}
    backfill("rates", 2, 1)
    backfill("orders", 4, 3)
    system.broken.clear()
    backfill("orders", 3, 0)
    system.patch(f"/tasks/{tasks['rates']['id']}", schedule={"type": "cron", "expression": "30 1 * * *"})
    found = grid(browser, tasks["report"])
    assert found["orders"] == ["failed", OK, OK, OK, PLANNED]
    causes = ["orders failed", "rates did not run", "rates failed"]
    assert found["report"] == [*(f"missing: {cause}" for cause in causes), OK, PLANNED]


@thorough
def test_the_last_period_of_an_ended_task_does_not_show_later_waits(system, browser):
    first = job(system, "first", daily(system, 1), max_runs=1)
    wait(system, "first", name="check", schedule=daily(system, HOUR))
    live_through(system, 1, HOUR, DAY + HOUR)
    assert grid(browser, first) == {"first": [OK], "check": [OK]}


@thorough
def test_an_edit_of_the_calendar_adds_no_past_period(system, browser):
    system.call("PUT", "/calendars/office", json={"weekend": [], "closed": [system.clock.at(2 * DAY)[:10]]})
    first = job(system, "first", {"type": "cron", "expression": "0 1 * * *", "calendar": "office"})
    live_through(system, 13 * HOUR, 2 * DAY + 13 * HOUR)
    system.call("PUT", "/calendars/office", json={"weekend": [], "closed": []})
    assert grid(browser, first) == {"first": [OK, OK, PLANNED]}


@thorough
def test_jitter_adds_no_column(system, browser):
    first = job(system, "first", daily(system, 1), jitter=600)
    job(system, "second", after("first"))
    live_through(system, 610, DAY + 610)
    assert grid(browser, first) == {"first": [OK, OK, PLANNED], "second": [OK, OK, PLANNED]}


@thorough
def test_periods_whose_runs_were_deleted_are_left_out(system, app):
    first = job(system, "first", daily(system, 1, every=100 * DAY))
    system.advance(1000 * DAY + 60)
    assert grid(sign_in(app, KEY), first)["first"] == [*["missing: no run"] * 4, PLANNED]  # 400 days are kept


@thorough
def test_a_late_heartbeat_does_not_count_for_the_check_that_has_failed(system, browser):
    done = job(system, "done", MANUAL)
    check = wait(system, "done", name="check", schedule=daily(system, HOUR))
    live_through(system, HOUR, 2 * HOUR)
    act(system, done, "run")
    live_through(system, 2 * HOUR + 10, DAY + HOUR)
    found = grid(browser, check)
    assert found["check"] == ["failed: done did not run", OK, PLANNED]
    assert [cell.partition(":")[0] for cell in found["done"]] == ["missing", OK, PLANNED]


@thorough
def test_a_restricted_key_sees_neither_the_row_nor_the_name_of_another_teams_task(system, team):
    tasks = join(system, labels={"team": "a"})
    job(system, "payroll", after("report"))
    night(system, 0)
    system.broken.add("rates")
    night(system, 1)
    assert grid(team, tasks["report"]) == {
        "orders": [OK, OK, PLANNED],
        "ready": [OK, "failed: ready timed out", PLANNED],
        "report": [OK, "missing: ready timed out", PLANNED],
    }
    text = page(team, f"/tasks/{tasks['orders']['id']}/pipeline")
    for hidden in ("rates", "payroll", tasks["rates"]["id"], *(run["id"] for run in system.runs(tasks["rates"]))):
        assert hidden not in text
    assert team.get(f"/tasks/{tasks['rates']['id']}/pipeline").status_code == 404


def count_statements(step):
    statements = []

    def note(_connection, _cursor, statement, *_):
        statements.append(statement)

    event.listen(Engine, "before_cursor_execute", note)
    try:
        step()
    finally:
        event.remove(Engine, "before_cursor_execute", note)
    return len(statements)


@thorough
def test_thirty_tasks_are_shown_and_the_rest_is_linked_with_no_further_statement(system, browser):
    tasks = join(system)
    night(system, 0)
    before = count_statements(lambda: grid(browser, tasks["report"]))
    night(system, 1)
    chain = [(f"step {number}", f"step {number - 1}" if number else "report") for number in range(20)]
    links = [*chain, *((f"copy {number}", "report") for number in range(100))]
    system.create_all([{"name": name, "target": "debug.echo", "schedule": after(other)} for name, other in links])
    assert count_statements(lambda: grid(browser, tasks["report"])) == before
    rows = grid(browser, tasks["report"])
    assert len(rows) == 30
    assert list(rows)[:4] == ["orders", "rates", "ready", "report"]
    assert rows["copy 0"] == ["not_due: not created yet", "not_due: not created yet", PLANNED]
    rest = page(browser, f"/tasks/{tasks['report']['id']}/pipeline").partition("94 more tasks")[2]
    assert rest.partition("</details>")[0].count("<a href") == 94


@thorough
def test_names_stay_text(system, browser):
    name = "<b>'x'</b> & co"
    first = job(system, name, daily(system, 1))
    job(system, "second", after(name))
    system.broken.add(name)
    live_through(system, 1)
    assert grid(browser, first)["second"][0] == f"missing: {name} failed"
    assert "<b>'x'" not in page(browser, f"/tasks/{first['id']}/pipeline")

"""The pages Overview, Incidents and System."""

import html
import re
from datetime import timedelta
from uuid import UUID

import pytest
from sqlalchemy import delete, insert, update
from support import past_runs
from support.browsing import Tags, add_node, fail_all, record
from support.firing import compute_rollups
from support.system_problems import age_processes

from app import clock, db, forecast, messages
from app.enums import IncidentKind, RunState
from app.models import Duration, Incident, Node, Rollup, Run, Target, Task
from app.monitoring import causes, incidents, nodes
from app.monitoring.statistics import durations, rollups
from app.tasks.system import system_tasks
from beat.chores.obstacles import find_obstacles


def test_an_incident_appears_on_the_overview_and_on_the_page_of_its_task(browser, client, register):
    channels = {"on": ["failed", "late"], "webhook": "https://hooks.example.com/T0KEN", "email": []}
    task, other = register(name="ill", notify=channels), register(name="well")
    add_node("beat", role="active", buckets=[0])
    add_node("worker", queues=["default"], processes=2, running=0)
    assert "All 2 tasks are healthy" in browser.get("/").text
    _fail(task)
    overview = browser.get("/")
    assert "1 task is failing" in overview.text
    assert "Retry 3 failed runs?" in overview.text
    assert overview.headers["X-Incidents"] == "1"
    page = browser.get(f"/tasks/{task['id']}").text
    assert "<h2>Incidents</h2>" in page
    assert "Ongoing" in page
    assert "hooks.example.com by webhook, if failed, late" in page
    assert "T0KEN" not in page
    assert "<h2>Incidents</h2>" not in browser.get(f"/tasks/{other['id']}").text


@pytest.mark.parametrize("kind", [IncidentKind.FAILED, IncidentKind.PAUSED])
def test_a_task_that_punctual_has_paused_is_listed_once(browser, register, kind):
    listed, unlisted = register(name="with-incident"), register(name="without-incident")
    add_node("beat", role="active", buckets=[0])
    with db.transaction() as session:
        for task in (listed, unlisted):
            session.execute(update(Task).where(Task.id == task["id"]).values(state="paused", auto_pause_reason="why"))
        incidents.report(session, kind, [incidents.Problem(task_id=UUID(listed["id"]))])
    text = re.sub("<[^>]*>", "|", browser.get("/").text)
    assert (text.count("with-incident"), text.count("without-incident"), "|Auto-paused|" in text) == (1, 1, True)


def _fail(*tasks, cause=None, runs=3):
    """Record failed runs of each task and an incident that includes them."""
    with db.transaction() as session:
        now = db.now(session)
        problems = []
        for task in tasks:
            record(session, now, UUID(task["id"]), runs, RunState.FAILED)
            slots = {"slot": now - timedelta(minutes=runs), "last_slot": now - timedelta(minutes=1)}
            problems.append(
                incidents.Problem(
                    task_id=UUID(task["id"]), count=2 * runs, cause=cause and causes.Cause("host", cause), **slots
                )
            )
        incidents.report(session, IncidentKind.FAILED, problems)


def test_the_failed_runs_of_a_common_cause_are_retried_before_and_after_its_end(browser, send, client, register):
    _fail(register(name="one"), register(name="two"), cause="https://api.example answers 503")
    _fail(register(name="other"))
    for address in ("/", "/incidents"):
        assert "Retry 6 failed runs?" in browser.get(address).text, address
    with db.transaction() as session:
        session.execute(update(Incident).values(closed_at=db.now(session), resolution="recovered"))
    for address in ("/incidents?state=resolved", "/"):
        page = browser.get(address).text
        assert "Retry 6 failed runs?" in page, address
    [retry] = {attrs["formaction"] for _, attrs in Tags(page).found if "cause=" in (attrs.get("formaction") or "")}
    send(retry)
    assert {run["task_name"] for run in client.get("/api/v1/runs?state=retrying").json["items"]} == {"one", "two"}
    assert [run["task_name"] for run in client.get("/api/v1/runs?state=failed").json["items"]] == ["other"] * 3
    assert "failed runs?" not in browser.get("/").text


def test_a_restricted_key_counts_only_the_failed_runs_that_it_sees(visitor, register):
    _fail(*(register(labels={"team": team}) for team in ("a", "a", "b", "b")), cause="host fails")
    guest = visitor("operator", labels={"team": "a"})
    for address in ("/", "/incidents"):
        assert "Retry 6 failed runs?" in guest.get(address).text, address


def test_the_overview_lists_the_newest_failures_and_counts_the_others(browser, register):
    for number in range(8):
        _fail(register(name=f"task-{number}"))
    page = browser.get("/").text
    assert page.count('<li data-key="failed ') == 6
    listed, _ = page.split("Show 2 more problems")
    assert "task-7" in listed
    assert "task-0" not in listed


def test_the_headline_and_the_navigation_count_the_same_tasks(browser, client, register):
    failing, paused, late = (register(name=name) for name in ("failing", "paused", "late"))
    for each in ("healthy", "at rest"):
        register(name=each)
    _fail(failing, paused)
    with db.transaction() as session:
        kinds = ((IncidentKind.LATE, failing), (IncidentKind.LATE, late), (IncidentKind.MISSED, late))
        for kind, task in kinds:
            incidents.report(session, kind, [incidents.Problem(task_id=UUID(task["id"]), slot=db.now(session))])
    for task in (paused, client.get("/api/v1/tasks/by-name/at rest").json):
        client.post(f"/api/v1/tasks/{task['id']}/pause", json={})
    add_node("beat", role="active", buckets=[0])
    add_node("worker", queues=["default"], processes=2, running=0)
    forecast.store()
    overview = browser.get("/")
    assert "no late start expected" not in overview.text
    assert "3 tasks have problems: 1 failing, 1 late, 1 paused" in overview.text
    assert "1 other task is healthy, 1 more is paused." in overview.text
    assert {overview.headers["X-Incidents"], browser.get("/incidents").headers["X-Incidents"]} == {"3"}


@pytest.mark.parametrize(
    ("healthy", "paused", "text"),
    [(1, 0, "1 task is healthy"), (2, 0, "All 2 tasks are healthy"), (1, 1, "1 task is healthy, 1 is paused"),
     (0, 1, "1 task is paused"), (0, 2, "2 tasks are paused")],
)  # fmt: skip
def test_the_headline_without_problems(browser, client, register, healthy, paused, text):
    add_node("beat", role="active", buckets=[0])
    add_node("worker", queues=["default"], processes=2, running=0)
    for _ in range(healthy):
        register()
    for _ in range(paused):
        client.post(f"/api/v1/tasks/{register()['id']}/pause", json={})
    assert f'<h2 id="health">{text}</h2>' in browser.get("/").text


def test_a_queue_without_a_worker_is_reported_at_once(browser, client, register):
    problems = {"undeclared_queues": [], "invalid_entries": []}
    add_node("beat", role="active", buckets=[0], last_tick_age=0.1, problems=problems)
    add_node("worker", queues=["default"], processes=2, running=0)
    task = register(queue="reports")
    assert "Queue reports" not in browser.get("/").text
    run = client.post(f"/api/v1/tasks/{task['id']}/run").json
    with db.transaction() as session:
        session.execute(update(Run).values(state=RunState.QUEUED))
    overview = browser.get("/").text
    assert '<h2 id="health">Queue reports has no worker</h2>' in overview
    assert '<span class="bad">Queue reports has no worker</span>' in overview
    find_obstacles()
    for address in ("/cluster", f"/tasks/{task['id']}", f"/runs/{run['id']}"):
        assert "Queue reports has no worker" in browser.get(address).text, address


@pytest.mark.parametrize(
    ("last_seen", "has_worker"),
    [(timedelta(0), True), (nodes.TARGET_TTL, False), (None, True)],
    ids=["alive", "gone", "not connected"],
)
def test_the_queue_of_a_connected_app_without_a_worker_is_reported(
    browser, client, register, configure, last_seen, has_worker
):
    configure(PUNCTUAL_EXTERNAL_TARGETS="shop.*@shop")
    problems = {"undeclared_queues": [], "invalid_entries": []}
    add_node("beat", role="active", buckets=[0], last_tick_age=0.1, problems=problems)
    add_node("worker", queues=["default"], processes=2, running=0)
    task = register(target="shop.sell", queue="shop")
    run = client.post(f"/api/v1/tasks/{task['id']}/run").json
    with db.transaction() as session:
        session.execute(update(Run).values(state=RunState.QUEUED))
        if last_seen is not None:
            seen_at = db.now(session) - last_seen
            session.add(Target(name="shop.sell", queue="shop", signature="()", documentation="", last_seen_at=seen_at))
    find_obstacles()
    for address in ("/", "/cluster", f"/tasks/{task['id']}", f"/runs/{run['id']}"):
        text = browser.get(address).text
        assert ("Queue shop has no worker" not in text) == has_worker, address
        assert "-Q shop" not in text, "Punctual's worker cannot execute the tasks of an app"


def test_the_overview_names_tasks_that_became_slow(browser, visitor, register, monkeypatch):
    for name, slow in (("slower", 4), ("always slow", 30), ("one slow run", 1)):
        task = UUID(register(name=name, labels={"runs": name})["id"])
        with db.transaction() as session:
            now = db.now(session)
            record(session, now, task, 30)
            usual, slower = now - timedelta(seconds=0.2), now - timedelta(seconds=8)
            session.execute(update(Run).where(Run.task_id == task).values(attempt_started_at=usual))
            last = Run.scheduled_for > now - timedelta(minutes=slow, seconds=30)
            session.execute(update(Run).where(Run.task_id == task, last).values(attempt_started_at=slower))
            session.execute(update(Task).where(Task.id == task).values(last_run_at=now))
            durations.update_estimates(session, now, durations.FIRST_ID)
    page = browser.get("/").text
    assert re.findall(r">([^<>]+)</a> became slow: its runs take 8.0 s instead of 200 ms", page) == ["slower"]
    [address] = re.findall(r'href="(/tasks/[^"]+)">slower</a> became slow', page)
    add_node("worker", queues=["default"], processes=2, running=0, versions={})
    assert "This task became slow" in browser.get(address).text
    assert "became slow" not in visitor("viewer", labels={"team": "other"}).get("/").text
    monkeypatch.setattr(durations, "MAX_COMPARED_TASKS", 1)  # a longer task that the key may not see must not count
    assert "became slow" in visitor("viewer", labels={"runs": "slower"}).get("/").text


def test_incidents_with_one_cause_are_one_row_that_opens_to_its_tasks(browser, client, register):
    signs = []
    for number in range(12):
        task = register(name=f"late-{number}")
        signs.append(
            incidents.Problem(
                task_id=task["id"], slot=clock.now(), cause=causes.Cause("queue_behind", "Queue default is behind")
            )
        )
    with db.transaction() as session:
        incidents.report(session, IncidentKind.LATE, signs)
    page = browser.get("/incidents").text
    assert page.count('<li data-key="late Queue default is behind">') == 1
    assert "All 12 tasks" in page
    run = client.post(f"/api/v1/tasks/{task['id']}/run").json
    fail_all(error={"type": "Timeout", "message": "", "traceback": None})
    assert "11 other tasks have this problem" in browser.get(f"/runs/{run['id']}").text
    [link] = [attrs["href"] for tag, attrs in Tags(page).found if "cause=" in (attrs.get("href") or "")]
    assert browser.get(link).text.count("late-") == 12
    assert "No resolved incidents in the last 90 days" in browser.get("/incidents?state=resolved").text


@pytest.mark.parametrize(("period", "bars"), [("1h", 60), ("24h", 96), ("7d", 84), ("nonsense", 60)])
def test_the_chart_of_the_overview_covers_the_chosen_period(browser, task, period, bars):
    page = browser.get(f"/?period={period}").text
    assert page.count('class="space"') == bars


@pytest.mark.parametrize(("age", "bars"), [(timedelta(hours=1), 60), (timedelta(hours=7), 96)])
def test_the_chart_of_a_new_installation_covers_the_last_hour(browser, task, age, bars):
    with db.transaction() as session:
        session.execute(insert(Rollup).values(start=db.now(session) - age))
    assert browser.get("/").text.count('class="space"') == bars


def test_a_task_that_is_paused_after_failures_is_listed_once(browser, register):
    task = register(name="broken")
    _fail(task)
    with db.transaction() as session:
        problem = incidents.Problem(task_id=UUID(task["id"]), note="Its last 3 runs failed.")
        incidents.report(session, IncidentKind.PAUSED, [problem])
    assert browser.get("/incidents").text.count("<li data-key=") == 1


def test_a_missed_slot_of_a_failing_task_shows_its_own_cause(browser, task):
    _fail(task)
    with db.transaction() as session:
        session.execute(update(Run).values(error={"type": "KeyError", "message": "net_price"}))
        problem = incidents.Problem(task_id=UUID(task["id"]), cause=causes.NO_BEAT)
        incidents.report(session, IncidentKind.MISSED, [problem])
    failed, missed = re.findall(r'<p class="why">(.*?)</p>', browser.get("/").text)
    assert failed == "KeyError: net_price"
    assert missed == "No beat was running"


def test_pages_without_tasks_link_to_the_form_for_a_new_one(browser):
    for address in ("/", "/tasks"):
        assert "/tasks/new" in browser.get(address).text
    assert "No beat is running" in browser.get("/cluster").text


def test_the_overview_names_a_queue_that_executes_no_test_runs(browser, task):
    add_node("beat", role="active", buckets=[0])
    add_node("worker", queues=["default"], processes=2, running=0)
    with db.transaction() as session:
        system_tasks.register(
            session,
            db.now(session) - timedelta(minutes=2),
            "punctual.canary.default",
            target=messages.CANARY,
            queue="default",
            schedule={"type": "interval", "every": 15},
        )
    age_processes()
    assert "Queue default does not execute runs" in browser.get("/").text
    listed = browser.get(f"/tasks?target={messages.CANARY}").text
    assert "punctual.canary.default" in listed
    assert 'type="checkbox" name="task"' not in listed, "nobody steers it"


def test_a_worker_without_contact_is_reported_and_its_processes_do_not_count(browser, task):
    for name in ("here", "gone"):
        add_node("worker", f"{name}@test", queues=["default"], processes=2, running=0)
    with db.transaction() as session:
        session.execute(
            update(Node).where(Node.name == "gone@test").values(seen_at=db.now(session) - timedelta(minutes=1))
        )
    page = browser.get("/").text
    assert "2 processes on 1 worker" in page
    assert "There is no contact with gone@test." in page
    system = browser.get("/cluster").text
    assert "0 of 2" in system
    assert system.count("no contact since") == 1


def test_the_overview_shows_how_far_running_tasks_are(browser, register):
    task = register(name="index")
    now = clock.now()
    columns = {"target": task["target"], "seconds": 120.0, "runs": 8, "newest": now, "computed_at": now}
    start = now - timedelta(minutes=1)
    run = past_runs.past_run(start, RunState.RUNNING, task_id=UUID(task["id"]), task_name="index")
    with db.transaction() as session:
        session.execute(insert(Duration).values(task_id=UUID(task["id"]), **columns))
        session.execute(insert(Run).values(run | {"started_at": start, "attempt_started_at": start}))
    page = browser.get("/").text
    [progress] = [attrs for tag, attrs in Tags(page).found if tag == "progress"]
    assert 0.5 <= float(progress["value"]) < 1
    assert "usually 2 min" in page


def test_incidents_of_resumed_and_deleted_tasks_are_no_longer_shown(browser, client, register):
    """Their incidents are closed a moment later."""
    add_node("beat", buckets=[0])
    add_node("worker", queues=["default"], processes=2)
    resumed, deleted = register(name="resumed"), register(name="deleted")
    with db.transaction() as session:
        for kind, task in ((IncidentKind.PAUSED, resumed), (IncidentKind.FAILED, deleted)):
            incidents.report(session, kind, [incidents.Problem(task_id=UUID(task["id"]), slot=db.now(session))])
    client.delete(f"/api/v1/tasks/{deleted['id']}")
    overview = browser.get("/")
    assert "1 task is healthy" in overview.text
    assert overview.headers["X-Incidents"] == "0"
    assert "No open incidents" in browser.get("/incidents").text


@pytest.mark.parametrize("period", ["7d", "24h", "1h"])
def test_the_number_of_failed_runs_agrees_with_the_list_that_it_links_to(browser, register, still_clock, period):
    task_id, now = UUID(register()["id"]), clock.now()
    slots = [now - timedelta(minutes=minutes) for minutes in (30, 600, 3_000, 20_000)]
    past_runs.add([past_runs.past_run(slot, RunState.QUEUED, task_id=task_id) for slot in slots])
    with db.transaction() as session:
        rollups.reopen(session, slots)
    compute_rollups()
    expected = {"1h": 1, "24h": 2, "7d": 3}[period]
    assert f"0 of 0 failed<br>{expected} not counted yet" in browser.get(f"/?period={period}").text
    fail_all()
    still_clock.advance(rollups.MIN_INTERVAL + 1)
    compute_rollups()
    tile = re.search(r'href="([^"]+)"><span>Succeeded.*?<small>(.*?)</small>', browser.get(f"/?period={period}").text)
    assert tile[2] == f"{expected} of {expected} failed"
    assert browser.get(html.unescape(tile[1])).text.count('class="opens"') == expected


def test_the_overview_promises_no_punctual_starts_once_the_worker_is_gone(browser, register):
    register(schedule={"type": "cron", "expression": "0 12 * * *"})
    add_node("beat", role="active", buckets=[0])
    add_node("worker", queues=["default"], processes=2, running=0)
    add_node("worker", "other", queues=["other"], processes=2, running=0)
    forecast.store()
    assert "no late start expected" in browser.get("/").text
    with db.transaction() as session:
        session.execute(delete(Node).where(Node.name == "worker@test"))
    assert "no late start expected" not in browser.get("/").text


@pytest.mark.parametrize("number", [2, 8])
def test_the_number_of_running_runs_agrees_with_the_list_that_it_links_to(browser, register, number):
    task_id, now = UUID(register()["id"]), clock.now()
    own = [past_runs.past_run(now - timedelta(minutes=n), RunState.RUNNING, task_id=task_id) for n in range(number)]
    past_runs.add([*own, past_runs.past_run(now, RunState.RUNNING, target=messages.EMAIL)])
    assert f"<span>Running</span><b>{number}</b>" in browser.get("/").text
    assert browser.get("/runs?state=running").text.count('class="opens"') == number


def test_the_system_page_counts_the_runs_that_occupy_no_process(browser):
    add_node("worker", queues=["default"], processes=2, running=1, async_runs=3)
    assert "4 runs in progress" in browser.get("/cluster").text

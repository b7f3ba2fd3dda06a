"""With default policies, one run replaces another only if both do the same work."""

import pytest
from support.browsing import form_values_of
from support.chains import after

EVERY_10 = {"type": "interval", "every": 10}
MINUTELY = {"type": "cron", "expression": "* * * * *"}


def fates(system, task):
    return [run["reason"] or run["state"] for run in system.runs(task)]


def start(system, task, **arguments):
    run = system.post(f"/tasks/{task['id']}/run", **arguments)
    system.settle()
    return run


@pytest.mark.parametrize(
    ("arguments", "fate"),
    [({"args": ["acme"]}, "succeeded"), ({}, "overlap"), ({"args": ["all"]}, "overlap")],
    ids=["other arguments", "no arguments", "the same arguments"],
)
def test_a_scheduled_run_waits_for_a_manual_run_with_other_arguments(system, arguments, fate):
    system.worker.durations["debug.echo"] = 8
    task = system.create(args=["all"], schedule={"type": "once", "in": 3})
    start(system, task, **arguments)
    system.run_for(5)
    manual, scheduled = system.ended(task, within=20)
    assert (scheduled["reason"] or scheduled["state"]) == fate
    if fate == "succeeded":
        assert scheduled["result"]["args"] == ["all"]
        assert scheduled["started_at"] >= manual["finished_at"]


@pytest.mark.thorough
def test_only_one_scheduled_run_waits_for_a_manual_run(system):
    system.worker.durations["debug.echo"] = 35
    task = system.create(schedule=EVERY_10)
    start(system, task, args=["acme"])
    system.run_for(33)
    assert fates(system, task) == ["running", "pending", "overlap", "overlap"]


@pytest.mark.thorough
@pytest.mark.parametrize("in_bulk", [False, True])
def test_a_scheduled_run_waits_for_a_manual_retry(system, in_bulk):
    task = system.create(target="debug.fail", schedule=EVERY_10)
    [failed] = system.ended(task, within=15)
    system.worker.durations["debug.fail"] = 13
    if in_bulk:
        system.post("/runs/bulk/retry", task_id=task["id"], respect_overlap=True)
    else:
        system.post(f"/runs/{failed['id']}/retry")
    system.run_for(17)
    assert fates(system, task) == ["error", "running"]


def wait_minutes(system, minutes):
    for _ in range(minutes):
        system.advance(60 - system.clock.now().second)
        system.settle()


@pytest.mark.parametrize("shard_count", [1, 2])
def test_after_five_minutes_without_workers_the_newest_run_waits(system):
    task = system.create(schedule=MINUTELY)
    system.run_for(30, step=3)
    earlier = len(system.runs(task))
    for worker in system.workers:
        worker.stop()
    wait_minutes(system, 4)
    assert fates(system, task)[earlier:] == ["queued", "overlap", "overlap", "overlap"]
    wait_minutes(system, 4)
    for worker in system.workers:
        worker.is_silent = False
    system.run_for(6, step=3)
    *older, newest = fates(system, task)[earlier:]
    assert (older[0], set(older), newest) == ("missed", {"missed", "overlap"}, "succeeded")


@pytest.mark.thorough
@pytest.mark.parametrize(
    "fields",
    [{"max_runs": 5}, {"catchup": {"policy": "none"}}, {"overlap": "queue"}, {"target": "shop.note", "args": ["a"]}],
    ids=str,
)
def test_other_tasks_keep_their_oldest_run_without_workers(system, fields):
    system.add_app().is_silent = True
    task = system.create(schedule=MINUTELY, **fields)
    system.worker.stop()
    wait_minutes(system, 8)
    assert system.runs(task)[0]["finished_at"] is None


@pytest.mark.thorough
def test_a_short_absence_of_the_workers_replaces_no_run_of_an_old_task(system):
    task = system.create(schedule=MINUTELY)
    wait_minutes(system, 7)
    system.worker.stop()
    wait_minutes(system, 3)
    assert fates(system, task)[-3:] == ["queued", "overlap", "overlap"]


def test_a_busy_downstream_task_processes_every_result_in_order(system):
    system.worker.durations["debug.sleep"] = 5
    upload = system.create(name="upload", schedule={"type": "manual"})
    load = system.create(target="debug.sleep", args=[0], schedule=after("upload"))
    for _ in range(3):
        start(system, upload)
        system.run_for(1)
    runs = system.ended(load, within=30)
    assert [run["state"] for run in runs] == ["succeeded"] * 3
    assert runs[0]["finished_at"] <= runs[1]["started_at"] < runs[1]["finished_at"] <= runs[2]["started_at"]


@pytest.mark.thorough
@pytest.mark.parametrize(
    ("created", "change", "policies"),
    [
        ({"schedule": after("first")}, {"description": "new"}, ["all", "all"]),
        ({"schedule": after("first"), "catchup": {"window": 60}}, {"overlap": "queue"}, ["all", "all"]),
        ({"schedule": after("first"), "catchup": {"policy": "latest"}}, {"schedule": after("first")}, ["latest"] * 2),
        ({"schedule": after("first"), "overlap": "allow"}, {"overlap": "skip"}, ["latest", "all"]),
        ({"schedule": after("first")}, {"schedule": EVERY_10 | {"from_end": True}}, ["all", "latest"]),
        ({"schedule": MINUTELY}, {"schedule": after("first")}, ["latest", "all"]),
        ({"schedule": MINUTELY}, {"schedule": after("first"), "catchup": {"policy": "latest"}}, ["latest"] * 2),
        ({"schedule": MINUTELY, "catchup": {"policy": "none"}}, {"schedule": after("first")}, ["none", "none"]),
    ],
)
def test_the_default_catchup_policy_follows_the_schedule(system, created, change, policies):
    system.create(name="first", schedule={"type": "manual"})
    task = system.create(**created)
    changed = system.patch(f"/tasks/{task['id']}", **change)
    assert [task["catchup"]["policy"], changed["catchup"]["policy"]] == policies


@pytest.mark.thorough
@pytest.mark.parametrize(("chosen", "stored"), [("", "all"), ("latest", "latest")])
def test_the_form_keeps_every_result_unless_another_policy_is_chosen(system, browser, send, chosen, stored):
    system.create(name="first", schedule={"type": "manual"})
    form = form_values_of(browser.get("/tasks/new").text)
    assert form["catchup_policy"] == ""
    form |= {"name": "second", "what": "celery", "target": "debug.echo", "kind": "after", "predecessor": "first"}
    address = send("/tasks/new", **form | {"catchup_policy": chosen, "save": "yes"}).headers["Location"]
    shown = form_values_of(browser.get(f"{address}/edit").text)
    assert send(f"{address}/edit", **shown | {"catchup_window": "60", "save": "yes"}).status_code == 303
    assert system.get("/tasks/by-name/second")["catchup"] == {"policy": stored, "window": 60}


@pytest.mark.thorough
def test_the_form_for_a_downstream_task_keeps_every_result_with_overlap_queue(system, browser, send):
    system.create(name="first", schedule={"type": "manual"})
    form = form_values_of(browser.get("/tasks/new?after=first&target=debug.echo").text)
    send("/tasks/new", **form | {"name": "second", "overlap": "queue", "save": "yes"})
    assert system.get("/tasks/by-name/second")["catchup"]["policy"] == "all"


@pytest.mark.thorough
def test_canaries_do_not_fill_a_queue_without_workers(system):
    system.worker.stop()
    wait_minutes(system, 9)
    assert len(list(iter(lambda: system.broker.receive("default"), None))) <= 2


@pytest.mark.thorough
def test_the_incident_of_a_replaced_run_is_open_until_a_worker_returns(system):
    task = system.create(schedule=MINUTELY)
    system.worker.stop()
    wait_minutes(system, 6)
    system.run_for(45, step=3)

    def missed():
        return [each for each in system.get("/incidents", task_id=task["id"])["items"] if each["kind"] == "missed"]

    assert [each["closed_at"] for each in missed()] == [None]
    system.worker.is_silent = False
    system.run_until(lambda: missed()[0]["closed_at"], within=60, step=3)

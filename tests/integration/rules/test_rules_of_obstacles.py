"""A task that cannot run says so long before its slot, and a task that can run never does."""

from dataclasses import replace

import pytest
from sqlalchemy import text, true, update
from support.migrations import convert_old_rows
from support.obstacles import CASES, MONTHLY, PAY, PAY_RENAMED, UNFIT, check, deploy, obstacles_of, payroll, wait_for
from support.system import connected_app
from support.system.worker import TARGETS

from app import db, settings, shards
from app.access.actors import Actor
from app.enums import ObstacleKind, Role, Via
from app.models import Survey
from app.monitoring import offers
from app.notifications import obstacle_notices
from app.obstacles import preview, survey
from app.queries import obstacles
from app.queries.matching import task_terms
from beat.chores.obstacles import START_DELAY, check_predecessors, find_obstacles
from deploy.server.stores import database
from workers.node import announcements


def blocked(system, **options):
    return sorted(task["name"] for task in system.call("GET", "/tasks?cannot_run=1", **options)["items"])


@pytest.mark.slow
@pytest.mark.parametrize(
    ("kind", "shard_count"), [*((str(kind), 1) for kind in ObstacleKind), ("predecessor_paused", 2)]
)
def test_an_obstacle_appears_and_disappears_within_a_minute(system, configure, kind, shard_count):
    system.advance(START_DELAY)
    case = CASES[kind](system, configure)
    [task] = system.get("/tasks", cannot_run=1)["items"]
    [obstacle] = task["health"]["obstacles"]
    assert (task["name"], task["health"]["status"], obstacle["message"]) == ("payroll", "healthy", case.message)
    assert "payroll" not in [each["name"] for each in system.get("/tasks", cannot_run=0)["items"]]
    with db.transaction() as session:
        [cause] = obstacles.causes(session)
        assert obstacles.count_blocked(session) == cause.count == 1
    assert (vars(cause.obstacle), cause.examples[0].name) == (obstacle, "payroll")
    case.repair()
    assert blocked(system) == []


def test_one_fitting_worker_is_enough_but_only_in_the_queue_of_the_task(system):
    deploy(system, PAY)
    task = payroll(system)
    system.add_worker(targets=(*TARGETS, PAY), queues=("reports",))
    system.add_worker(targets=(*TARGETS, PAY_RENAMED))
    check(system)
    check(system, after=60)
    assert blocked(system) == []
    system.worker.stop()
    wait_for(system, task, "arguments")
    system.patch(f"/tasks/{task['id']}", kwargs={"period": 1})
    check(system)
    assert blocked(system) == []


def test_neither_firing_nor_restarts_of_equal_workers_cause_a_check(system):
    task = system.create(schedule={"type": "interval", "every": 1})
    system.run_for(6, step=3)  # the canaries are created
    assert check(system) > 0
    system.run_for(3)
    assert len(system.runs(task)) >= 3
    for _ in range(10):
        system.workers[-1].stop()
        assert check(system) == check(system, after=5) == 0
        system.add_worker()
        assert check(system) == 0
    assert blocked(system) == []


@pytest.mark.parametrize("seconds", [survey.MAX_BATCH_SECONDS, 0])
def test_a_deploy_reaches_the_tasks_of_all_batches(system, monkeypatch, seconds):
    monkeypatch.setattr(survey, "BATCH", 2)
    monkeypatch.setattr(survey, "MAX_BATCH_SECONDS", seconds)
    deploy(system, PAY)
    names = [payroll(system, name=f"payroll-{number}")["name"] for number in range(5)]
    check(system)
    deploy(system)
    check(system)
    check(system, after=10)
    assert blocked(system) == names


def test_the_summaries_of_too_many_blocked_tasks_are_lower_bounds(system, monkeypatch):
    monkeypatch.setattr(obstacles, "MAX_READ", 2)
    for _ in range(3):
        system.create(queue="reports", schedule=MONTHLY)
    check(system)
    with db.transaction() as session:
        [cause] = obstacles.causes(session)
        assert f"{cause.count:,}" == f"{obstacles.count_blocked(session):,}" == "2+"


def test_a_paused_task_keeps_its_obstacle_but_a_completed_one_has_none(system):
    paused = system.create(queue="reports", schedule=MONTHLY)
    once = system.create(queue="reports")
    system.post(f"/tasks/{paused['id']}/pause")
    check(system)
    assert obstacles_of(system, once)
    system.tick()
    assert obstacles_of(system, paused)
    assert obstacles_of(system, once) == blocked(system) == []


def test_a_worker_without_an_offer_fits_every_task(system):
    deploy(system, PAY)
    payroll(system)
    deploy(system)
    with db.transaction() as session:
        session.execute(text("UPDATE nodes SET details = details - 'offer'"))
    assert check(system) > 0
    assert blocked(system) == []


@pytest.mark.slow
@pytest.mark.parametrize("system_settings", [connected_app.SETTINGS])
def test_only_the_announcements_of_an_app_give_its_tasks_obstacles(system, system_settings):
    wrong = payroll(system, name="wrong", target="shop.note")
    payroll(system, name="right", target="shop.note", kwargs={"text": "hello"})
    payroll(system, name="of an unconnected app", target="shop.other")
    check(system)
    assert blocked(system) == []
    app = system.add_app()
    wait_for(system, wrong, "arguments")
    assert blocked(system) == ["wrong"]
    app.celery.tasks.unregister("shop.note")
    wait_for(system, wrong, "unknown_target")
    assert blocked(system) == ["right", "wrong"]


def test_a_follower_that_waits_for_failures_is_not_blocked_by_them(system, configure):
    CASES["predecessor_failing"](system, configure)
    for outcome in ("failed", "ended"):
        system.create(schedule={"type": "after", "task": "timesheets", "on": outcome})
    check(system)
    assert blocked(system) == ["payroll"]


@pytest.mark.parametrize("shard_count", [1, pytest.param(2, marks=pytest.mark.slow)])
def test_a_predecessor_that_a_restore_has_lost_counts_as_deleted(system, shard_count):
    first = system.create(name="timesheets", schedule=MONTHLY, shard=1)
    follower = system.create(schedule={"type": "after", "task": "timesheets"}, shard=0)
    with shards.on(shard_count - 1), db.transaction() as session:
        session.execute(text("DELETE FROM tasks WHERE id = :id"), first)
    check(system)
    check_predecessors()
    assert [each["message"] for each in obstacles_of(system, follower)] == ["The upstream task timesheets is deleted."]


def test_an_obstacle_in_an_earlier_wording_keeps_its_age_and_is_not_notified(system, configure):
    CASES["predecessor_paused"](system, configure)
    check(system)
    with db.transaction() as session:
        reword = "UPDATE obstacles SET message = 'The predecessor is paused.', since = since - interval '1 day'"
        since = session.scalar(text(f"{reword} RETURNING since"))
        session.execute(update(Survey).values(failing_digest=None))
    configure(PUNCTUAL_NOTIFY_WEBHOOK="https://hooks.example.com/alerts")
    check(system)
    with db.transaction() as session:
        stored = session.execute(text("SELECT message, since FROM obstacles")).all()
    assert stored == [("The upstream task timesheets is paused.", since)]
    assert obstacle_notices.create() == []


def test_a_restricted_key_learns_nothing_about_a_hidden_predecessor(system, configure):
    follower = CASES["predecessor_paused"](system, configure).task
    labels = {"team": "staff"}
    system.patch(f"/tasks/{follower['id']}", labels=labels)
    system.create(name="hidden", queue="reports", schedule=MONTHLY)
    key = system.post("/keys", name="staff", role="viewer", labels=labels)
    headers = {"Authorization": f"Bearer {key['key']}"}
    check(system)
    assert blocked(system, headers=headers) == []
    assert system.call("GET", f"/tasks/{follower['id']}", headers=headers)["health"]["obstacles"] == []
    actor = Actor(id="staff", name="staff", role=Role.VIEWER, via=Via.API, labels=labels)
    with db.transaction(actor) as session:
        assert obstacles.causes(session) == obstacles.first_blocked(session, true(), 10) == []
        assert obstacles.count_blocked(session) == 0
    [first] = system.get("/tasks", q="timesheets")["items"]
    system.patch(f"/tasks/{first['id']}", labels=labels)
    check(system)
    assert blocked(system, headers=headers) == ["payroll"]


def test_stored_tasks_can_be_judged_against_code_that_does_not_run_yet(system):
    deploy(system, PAY)
    payroll(system)
    coming = offers.Offer.from_json(announcements.describe_offer([PAY_RENAMED], {}).to_json())
    with database.reading(settings.load().DATABASE_URL) as session:
        present = preview.Setup(list(offers.of_workers(session).values()), None)
        [cause] = preview.compare(session, present, present._replace(offers=[coming])).new
        for harmless in ([coming, *present.offers], [replace(coming, queues=["reports"])]):
            assert preview.compare(session, present, present._replace(offers=harmless)) == ([], [])
    assert (cause.obstacle.message, cause.count, blocked(system)) == (UNFIT, 1, [])


def test_frequent_deploys_do_not_keep_the_last_tasks_from_being_checked(system, monkeypatch):
    monkeypatch.setattr(survey, "BATCH", 2)
    deploy(system, PAY)
    names = [payroll(system, name=f"payroll-{number}")["name"] for number in range(7)]
    check(system)
    for number in range(5):
        deploy(system, broken_modules={"staff": f"Error {number}."})
        system.advance(11)
        system.work()
        find_obstacles()
    assert blocked(system) == names
    check(system, after=11)
    messages = {task["health"]["obstacles"][0]["message"] for task in system.get("/tasks")["items"]}
    assert messages == {"Error 4."}


def test_a_task_that_was_saved_without_a_worker_is_checked_against_the_one_that_returns(system):
    deploy(system, PAY)
    first = payroll(system, name="first")
    check(system)
    system.worker.stop()
    check(system)
    check(system, after=8 * 86_400)
    db.run_in_transaction(lambda session: offers.delete_old(session, db.now(session)))
    db.run_in_transaction(lambda session: session.execute(text("UPDATE tasks SET kwargs = '{}' WHERE id = :id"), first))
    check(system)
    system.add_worker(targets=(*TARGETS, PAY))
    check(system)
    assert [each["kind"] for each in obstacles_of(system, first)] == ["arguments"]


def test_different_workers_that_stop_one_after_the_other_leave_no_unknown_target(system):
    first = system.add_worker(targets=(*TARGETS, PAY))
    task = payroll(system)
    check(system)
    first.stop()
    check(system)
    system.worker.stop()
    for _ in range(3):
        check(system, after=5)
    assert [each["kind"] for each in obstacles_of(system, task)] == ["no_worker"]
    system.add_worker()
    check(system)
    assert [each["kind"] for each in obstacles_of(system, task)] == ["unknown_target"]


@pytest.mark.parametrize("shard_count", [2])
def test_a_queue_lacks_its_worker_only_in_the_shard_without_one(system, monkeypatch):
    tasks = [system.create(shard, name=f"in {shard}", queue="reports", schedule=MONTHLY) for shard in (0, 1)]
    system.add_worker(queues=("reports",), shard=0)
    system.work()
    for shard in (0, 1):
        with shards.on(shard):
            find_obstacles()
    assert [len(obstacles_of(system, task)) for task in tasks] == [0, 1]
    for few in (task_terms.MAX_CANDIDATES, 0):
        monkeypatch.setattr(task_terms, "MAX_CANDIDATES", few)
        assert blocked(system) == ["in 1"]
        assert [task["name"] for task in system.get("/tasks", cannot_run=0)["items"]] == ["in 0"]


OLD_CHECK = """
    UPDATE survey SET offers = '{"default": {"unknown": null}}', stale_queues = '[]';
    DELETE FROM obstacles;
    INSERT INTO obstacles SELECT id, 'no_worker', 'Queue default has no worker.', '', now() FROM tasks
"""


def test_the_findings_of_a_beat_of_0_6_are_replaced(system):
    task = system.create(
        target="http.request", kwargs={"url": "https://example.com/{{caused_by.run}}"}, schedule=MONTHLY
    )
    check(system)
    with db.transaction() as session:
        session.execute(text(OLD_CHECK))
    convert_old_rows()
    assert obstacles_of(system, task) == blocked(system) == db.run_in_transaction(obstacles.causes) == []
    check(system)
    assert [each["kind"] for each in obstacles_of(system, task)] == ["placeholder"]
    with db.transaction() as session:
        survey.delete_ended(session, db.now(session))
        assert session.scalars(text("SELECT kind FROM obstacles")).all() == ["placeholder"]

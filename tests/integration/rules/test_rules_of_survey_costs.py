"""A deploy, a reload and the absence of a worker read only the tasks that they concern."""

from functools import partial

import pytest
from sqlalchemy import text, true
from support.obstacles import MONTHLY, PAY, PAY_RENAMED, UNFIT, check, deploy, obstacles_of, payroll, target
from support.system.worker import TARGETS

from app import db, queries
from app.models import Task
from app.monitoring import offers
from app.obstacles import preview, survey
from app.queries import obstacles
from app.queries.matching import task_terms
from workers.node import announcements

UNUSED = target("staff.unused", PAY.run)
BYSTANDERS = 3_000
ROWS_READ = text("SELECT seq_tup_read + idx_tup_fetch FROM pg_stat_xact_user_tables WHERE relname = 'tasks'")


@pytest.fixture
def crowded(analyze, system):
    """Return the system with one payroll, and many checked tasks of another target."""
    deploy(system, PAY)
    system.create(schedule=MONTHLY)
    changed = {"id": "gen_random_uuid()", "name": "'bystander ' || n"}
    names = [column.name for column in Task.__table__.columns]
    columns = ", ".join(f'"{name}"' for name in names)
    values = ", ".join(changed.get(name, f'"{name}"') for name in names)
    copies = f"SELECT {values} FROM tasks, generate_series(1, {BYSTANDERS}) n WHERE target = 'debug.echo'"
    db.run_in_transaction(lambda session: session.execute(text(f"INSERT INTO tasks ({columns}) {copies}")))
    payroll(system)
    check(system)
    return system


def rows_read(step):
    with db.transaction() as session:
        before = session.scalar(ROWS_READ)
        result = step(session)
        return result, session.scalar(ROWS_READ) - before


def settle(system):
    return check(system) + check(system, after=survey.ABSENCE_GRACE.total_seconds())


def reload(session, *targets):
    present = preview.Setup(list(offers.of_workers(session).values()), [])
    coming = preview.Setup([announcements.describe_offer([*TARGETS, *targets], {})], [])
    return [
        [(cause.obstacle.message, cause.count) for cause in each] for each in preview.compare(session, present, coming)
    ]


def test_a_deploy_checks_only_the_tasks_of_changed_targets(crowded):
    deploy(crowded, PAY, UNUSED)
    assert settle(crowded) == 0
    deploy(crowded, PAY_RENAMED)
    assert 0 < settle(crowded) <= 2
    [task] = crowded.get("/tasks", cannot_run=1)["items"]
    assert task["health"]["obstacles"][0]["message"] == UNFIT


@pytest.mark.parametrize("statistics", ["none", "fresh"])
def test_a_reload_and_its_rollback_read_only_the_affected_tasks(crowded, analyze, statistics):
    if statistics == "fresh":
        analyze("tasks")
    for targets, expected in (([PAY, UNUSED], [[], []]), ([PAY_RENAMED], [[(UNFIT, 1)], []])):
        found, rows = rows_read(lambda session, targets=targets: reload(session, *targets))
        assert (found, rows < 20) == (expected, True)
    deploy(crowded, PAY_RENAMED)
    settle(crowded)
    for targets, expected in (([PAY_RENAMED], [[], [(UNFIT, 1)]]), ([PAY], [[], []])):
        found, rows = rows_read(lambda session, targets=targets: reload(session, *targets))
        assert (found, rows < 20) == (expected, True)


@pytest.mark.thorough
def test_a_reload_counts_all_tasks_that_it_breaks_but_only_some_that_are_broken(crowded, monkeypatch):
    monkeypatch.setattr(preview, "MAX_OF_SELECTION", 100)
    without_echo = announcements.describe_offer([PAY], {})
    with db.transaction() as session:
        present = preview.Setup(list(offers.of_workers(session).values()), [])
        broken = preview.Setup([without_echo], [])
        [cause] = preview.compare(session, present, broken).new
        assert f"{cause.count:,}" == "3,001"
    found, rows = rows_read(lambda session: preview.compare(session, broken, broken))
    assert ([f"{cause.count:,}" for cause in found.remaining], rows < 200) == (["100+"], True)


@pytest.mark.parametrize("deployed", [(), (PAY_RENAMED,)], ids=["removed", "renamed"])
def test_a_start_names_a_broken_task_behind_many_of_a_harmless_change(system, monkeypatch, deployed):
    def transfer(month, currency="EUR"):
        return month, currency

    monkeypatch.setattr(preview, "MAX_SUSPECTS", 2)
    deploy(system, PAY, target("bank.pay", PAY.run))
    for number in range(3):
        payroll(system, name=f"transfer {number}", target="bank.pay")
    payroll(system)
    check(system)
    deploy(system, *deployed, target("bank.pay", transfer))
    with db.transaction() as session:
        present = preview.Setup(list(offers.of_workers(session).values()), [])
        [cause] = preview.compare(session, present, present).remaining
    assert [example.name for example in cause.examples] == ["payroll"]


def test_the_absence_of_a_worker_checks_no_task_and_its_return_needs_no_beat(crowded, monkeypatch, analyze):
    monkeypatch.setattr(obstacles, "MAX_READ", 100)
    monkeypatch.setattr(task_terms, "MAX_CANDIDATES", 100)
    analyze("tasks")
    task = crowded.get("/tasks/by-name/payroll")
    crowded.worker.stop()
    assert settle(crowded) == 0
    assert [each["kind"] for each in obstacles_of(crowded, task)] == ["no_worker"]
    steps = {
        "causes": lambda session: obstacles.causes(session)[0].count,
        "count": obstacles.count_blocked,
        "first": lambda session: len(obstacles.first_blocked(session, true(), 100)),
        "list": lambda session: len(queries.tasks(session, cannot_run=True, limit=100, after=None).items),
    }
    for name, step in steps.items():
        number, rows = rows_read(step)
        assert (number, rows < BYSTANDERS / 4) == (100, True), name
    assert crowded.get("/tasks", cannot_run=0)["items"] == []
    crowded.add_worker(targets=(*TARGETS, PAY))
    crowded.work()
    assert obstacles_of(crowded, task) == []
    assert [each["kind"] for each in crowded.get("/cluster")["obstacles"]] == ["no_beat"]
    assert settle(crowded) == 0


@pytest.mark.thorough
def test_a_few_tasks_without_a_worker_are_listed_without_reading_the_others(crowded, analyze):
    analyze("tasks")
    crowded.create(name="misspelt", queue="defualt", schedule=MONTHLY)
    check(crowded)
    page, rows = rows_read(partial(queries.tasks, cannot_run=True, order="name", limit=10, after=None))
    assert (len(page.items), rows < 20) == (1, True)

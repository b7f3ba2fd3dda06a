"""The index of search terms changes no result, and large numbers of tasks are shown as lower bounds."""

from datetime import UTC, datetime, timedelta
from uuid import uuid4

import psycopg
import pytest
import releases
from sqlalchemy import Engine, delete, event, make_url, select, text, update
from support.browsing import add_beat, add_node
from support.firing import fire
from support.stores import DATABASE, new_database

from app import db, queries
from app.access.actors import Actor
from app.db import schema
from app.enums import Role, Trigger, Via
from app.models import Task, TaskTerms
from app.queries import task_counts
from app.queries.matching import task_terms
from app.runs import transitions
from app.tasks import lifecycle
from deploy.server.backups import restore

pytestmark = pytest.mark.usefixtures("database")


def create(session, fields, **changed):
    return lifecycle.create(session, db.now(session), fields(**changed))


def names(session, **filters):
    return [task.name for task in queries.tasks(session, order="name", limit=50, after=None, **filters).items]


@pytest.mark.parametrize(
    ("columns", "wanted"),
    [
        ({"name": "Ledger:EU_100%"}, "ledger:eu_100%"),
        ({"description": 'Say "Hi",\tC:\\tmp'}, 'task\nSAY "hi",\tc:\\tmp'),
        ({"description": "ÜBER Größe 日本語 İzmir"}, "ÜBER Größe 日本語 İzmir"),
        ({"labels": {"Team": "a&b c"}}, '{"team": "A&B c"}'),
        ({"target": "http.request", "kwargs": {"url": "https://u:p@Shop.test/a"}}, "shop.test request"),
        ({"target": "http.request", "args": ["https://crm.test?a"]}, "crm.test"),
        ({"target": "shell.run", "kwargs": {"argv": ["sh", "-c", "rsync -a"]}}, "rsync"),
        ({"target": "shell.run", "kwargs": {"argv": ["bash", "-o", "pipefail", "-c", "rsync -a"]}}, "bash rsync"),
        ({"target": "shell.run", "kwargs": {"argv": ["/opt/dump"]}}, "/opt/dump"),
        ({"target": "shell.run", "args": [["vacuumdb"]]}, "vacuumdb"),
        ({"target": "shell.run", "kwargs": {"argv": ["py"], "call": {"function": "app.jobs:sync"}}}, "app.jobs:sync"),
        ({"target": "shell.run", "args": [["py"], None, None, {"function": "app.jobs:sync"}]}, "app.jobs:sync"),
    ],
)
def test_the_index_finds_the_same_tasks_as_a_scan(fields, columns, wanted):
    with db.transaction() as session:
        create(session, fields, name="task")
        session.execute(update(Task).values(columns))
        assert len(names(session, search=wanted)) == 1
        for part in (wanted, wanted.swapcase(), *(wanted[start : start + 5] for start in range(0, len(wanted), 3))):
            for filters in ({"q": part}, {"search": part}):
                scanned = session.scalars(select(Task.name).where(queries.task_filter(**filters))).all()
                assert names(session, **filters) == scanned, filters


def test_a_long_text_without_spaces_has_all_its_terms(fields):
    description = "".join(chr(ord("一") + number) for number in range(195))
    with db.transaction() as session:
        create(session, fields, name="task", description=description)
        assert names(session, q=description) == ["task"]


def test_terms_follow_changes_and_are_not_written_by_firing(fields, postbox):
    row_version = text("SELECT xmin, xmax FROM task_terms")
    with db.transaction() as session:
        task = create(session, fields, name="task", labels={"team": "a"}, schedule={"type": "now"})
        before = session.execute(row_version).one()
    fire(postbox.publish, [task.id])
    assert len(postbox.sent) == 1
    with db.transaction() as session:
        assert session.execute(row_version).one() == before
        session.execute(update(Task).values(labels={"team": "b"}))
        assert [queries.candidates(session, label=[("team", team)]).number for team in "ab"] == [0, 1]
        session.execute(delete(Task))
        assert session.scalars(select(TaskTerms)).all() == []


def test_a_restricted_key_pages_through_all_its_runs_in_order(fields):
    start = datetime(2026, 1, 1, tzinfo=UTC)
    runs = []
    with db.transaction() as session:
        for team, minutes in (("a", range(4, 10)), ("b", range(12)), *[("a", (1, 5))] * 5):
            task = create(session, fields, labels={"team": team})
            slots = [start + timedelta(minutes=minute) for minute in minutes]
            runs += [transitions.NewRun(id=uuid4(), task=task, slot=slot, trigger=Trigger.MANUAL) for slot in slots]
        transitions.record(session, start, runs)
    actor = Actor(id="a", name="a", role=Role.VIEWER, via=Via.API, labels={"team": "a"}, queues=("default", "other"))
    with db.transaction(actor) as session:
        pages = [queries.runs(session, limit=2, after=None)]
        while pages[-1].next:
            pages.append(queries.runs(session, limit=2, after=pages[-1].next))
    expected = sorted(((run.slot, run.id) for run in runs if run.task.labels["team"] == "a"), reverse=True)
    assert [(run.scheduled_for, run.id) for page in pages for run in page.items] == expected


def test_pages_show_lower_bounds_of_large_numbers(browser, visitor, register, monkeypatch):
    add_beat()
    add_node("worker", queues=["default"], processes=2)
    for team in "aaabb":
        register(labels={"team": team})
    monkeypatch.setattr(task_terms, "MAX_CANDIDATES", 1)
    assert 'All <span class="muted">3</span>' in visitor("viewer", labels={"team": "a"}).get("/tasks").text
    monkeypatch.setattr(task_counts, "MAX_COUNTED", 2)
    monkeypatch.setattr("web.ui.tasks.task_list.LIMIT", 1)
    page = browser.get("/tasks").text
    assert 'All <span class="muted">3+</span>' in page
    assert 'Paused <span class="muted">0</span>' in page
    assert 'name="matching"' not in page
    assert "All 3+ tasks are healthy" in browser.get("/").text
    assert f"{sum([300, queries.AtLeast(19_000)]) - 1:,}" == "10,000+"


@pytest.mark.parametrize("step", ["WITH batch AS", "DROP INDEX CONCURRENTLY IF EXISTS ix_tasks_inactive"])
def test_an_interrupted_migration_indexes_all_tasks_when_it_is_repeated(step):
    def interrupt(_connection, _cursor, statement, *_):
        if step in statement:
            raise InterruptedError

    with new_database(f"{DATABASE}_terms") as url:
        releases.load("0810e51", url)
        event.listen(Engine, "before_cursor_execute", interrupt)
        try:
            with pytest.raises(InterruptedError):
                restore.migrate(url)
        finally:
            event.remove(Engine, "before_cursor_execute", interrupt)
        restore.migrate(url)
        with psycopg.connect(make_url(url).set(drivername="postgresql").render_as_string(False)) as connection:
            is_indexed = "SELECT DISTINCT terms IS NOT NULL FROM tasks LEFT JOIN task_terms ON task_id = id"
            assert connection.execute(is_indexed).fetchall() == [(True,)]
            connection.execute("ALTER TABLE tasks DISABLE TRIGGER insert_terms")
            assert "trigger tasks.insert_terms is missing" in schema.problem(connection.execute)


def test_a_migration_adds_the_paths_of_existing_requests_to_their_terms():
    request = """UPDATE tasks SET target = 'http.request', kwargs = '{"url": "https://shop.example/qzx"}'"""
    has_path = "SELECT DISTINCT hashtext('qzx') = ANY (terms) FROM tasks JOIN task_terms ON task_id = id"
    with new_database(f"{DATABASE}_paths") as url:
        releases.load("45c3071", url)
        address = make_url(url).set(drivername="postgresql").render_as_string(False)
        with psycopg.connect(address) as connection:
            connection.execute(request)
            assert connection.execute(has_path).fetchall() == [(False,)]
        restore.migrate(url)
        with psycopg.connect(address) as connection:
            assert connection.execute(f"{has_path} WHERE state <> 'deleted'").fetchall() == [(True,)]

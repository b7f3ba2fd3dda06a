"""A migration keeps the texts that became placeholders, and the placeholders of the releases that knew them."""

import psycopg
import pytest
import releases
from psycopg.types.json import Jsonb
from support.stores import DATABASE, new_database

from app.arguments import placeholders
from deploy.server.backups import backup, restore

TEXT = "{{planned_for:%Y}} {{url:planned_for:%m}} {{literal:planned_for}}"
SHIFTED = "{{scheduled_for-1d:%Y-%m-%d}} {{url:planned_for+1mo}} {{literal:scheduled_for-1d}}"
LAST = "{{last_success.planned_for-1d:%d}} {{url:last_success.result.a_b}} {{literal:last_success.result}}"


@pytest.mark.slow
@pytest.mark.parametrize(
    ("release", "revision", "stored", "sent"),
    [
        ("45c3071", "0105", TEXT + "{{caused_by.result.a}}", TEXT + "{{caused_by.result.a}}"),
        ("e651ec8", "0117", TEXT + "{{attempt}}", TEXT + "1"),
        ("e651ec8", "0124", TEXT, "2000 01 {{planned_for}}"),
        ("e651ec8", "0124", SHIFTED, SHIFTED),
        ("e651ec8", "0151", LAST, LAST),
    ],
)
def test_a_stored_call_sends_the_same_after_an_upgrade(template, release, revision, stored, sent):
    kwargs = {"body": stored}
    with new_database(f"{DATABASE}_texts") as url:
        releases.load(release, url)
        restore.migrate(url, revision)
        with backup.connection(url) as connection:
            execute = connection.execute
            execute("UPDATE tasks SET kwargs = %s", [Jsonb(kwargs)])
            execute("UPDATE runs SET target = 'http.request', kwargs = %s WHERE state = 'failed'", [Jsonb(kwargs)])
            queries = ["kwargs FROM tasks WHERE target = 'http.request'", "kwargs FROM runs WHERE state = 'failed'"]
            if release == "e651ec8":
                definition = Jsonb({"target": "http.request", "kwargs": kwargs})
                execute("UPDATE task_versions SET definition = definition || %s", [definition])
                queries.append("definition -> 'kwargs' FROM task_versions")

            restore.migrate(url)
            restore.migrate(url)

            for query in queries:
                [(migrated,)] = execute(f"SELECT DISTINCT {query}")
                assert placeholders.fill("http.request", migrated, placeholders.SAMPLE_RUN) == {"body": sent}, query
            assert execute("SELECT DISTINCT kwargs FROM tasks WHERE target = 'debug.echo'").fetchall() == [(kwargs,)]


@pytest.mark.slow
def test_a_migration_that_fails_halfway_escapes_each_text_once(template):
    with new_database(f"{DATABASE}_texts") as url:
        releases.load("e651ec8", url)
        with backup.connection(url) as connection:
            execute = connection.execute
            execute("UPDATE tasks SET kwargs = %s", [Jsonb({"body": TEXT})])
            execute("UPDATE runs SET target = 'http.request', kwargs = %s", [Jsonb({"body": TEXT})])
            execute("ALTER TABLE runs ADD CONSTRAINT fault CHECK (kwargs::text !~ 'literal:url')")  # after the tasks
            with pytest.raises(psycopg.errors.CheckViolation):
                restore.migrate(url)
            execute("ALTER TABLE runs DROP CONSTRAINT fault")

            restore.migrate(url)

            for rows in ("tasks WHERE target = 'http.request'", "runs WHERE state = 'failed'"):
                [(migrated,)] = execute(f"SELECT DISTINCT kwargs FROM {rows}")
                assert placeholders.fill("http.request", migrated, placeholders.SAMPLE_RUN) == {"body": TEXT}

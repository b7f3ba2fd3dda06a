"""A database must match its revision, and may be shared with other apps."""

import pytest
import releases
from releases import schema_sql
from support.stores import DATABASE, new_database

from app.db import schema
from deploy.server.backups import backup, restore

pytestmark = pytest.mark.real_clock

ADVICE = "run `script/record schema`"


@pytest.fixture
def empty(template):
    with new_database(f"{DATABASE}_schema") as url:
        yield url


@pytest.fixture
def execute(empty):
    with backup.connection(empty) as connection:
        yield connection.execute


@pytest.fixture
def change(migrated):
    """Execute statements in a transaction that is rolled back."""
    with backup.connection(migrated) as connection, connection.transaction(force_rollback=True):
        yield connection.execute


def test_the_schema_of_every_migration_is_recorded(change):
    assert schema.revision(change) == max(schema.recorded()), ADVICE
    assert {path.name[:4] for path in schema.FOLDER.glob("versions/0*")} <= schema.recorded().keys(), ADVICE
    assert schema.describe(change).keys() == schema.recorded()[schema.revision(change)].keys(), ADVICE


def test_schema_sql_is_current(empty, execute):
    restore.migrate(empty)
    stored, current = schema_sql.PATH.read_text(encoding="utf-8"), schema_sql.render(execute)
    assert schema.comparable(stored).splitlines() == schema.comparable(current).splitlines(), ADVICE


def test_schema_sql_creates_every_object_of_the_newest_revision(execute):
    execute(schema_sql.PATH.read_text(encoding="utf-8"))
    assert schema.differences(execute, max(schema.recorded())) == [], ADVICE


@pytest.mark.parametrize("release", releases.NAMES)
def test_released_migrations_are_unchanged(release):
    assert set(releases.lines(release, "migrations.txt")) - set(releases.checksums()) == set(), "add a migration"


@pytest.mark.parametrize("release", releases.NAMES)
def test_a_migrated_release_has_the_schema_of_a_new_database(release, empty, execute, change):
    releases.load(release, empty)
    restore.migrate(empty)
    assert schema.describe(execute) == schema.describe(change)


@pytest.mark.parametrize(
    ("statement", "named"),
    [
        ("ALTER TABLE rollups RENAME on_time TO in_time", "column rollups.on_time is missing"),
        ("ALTER TABLE keys ALTER max_tasks TYPE smallint", "column keys.max_tasks differs"),
        ("ALTER TABLE limits ADD other text NOT NULL", "column limits.other is unknown"),
        ("ALTER TABLE runs DROP CONSTRAINT uq_runs_task_slot", "constraint runs.uq_runs_task_slot is missing"),
        ("DROP TABLE forecasts", "table forecasts is missing"),
        ("DROP INDEX ix_audit_at", "index ix_audit_at is missing"),
        ("CREATE OR REPLACE FUNCTION delete_keys() RETURNS bigint RETURN 0", "function delete_keys() differs"),
        ("DROP TABLE forecasts; UPDATE punctual_version SET version_num = '0014'", "alembic upgrade head"),
    ],
)
def test_a_difference_is_named(database, change, statement, named):
    change(statement)
    assert named in schema.problem(change)


@pytest.mark.parametrize(
    "statement",
    [
        "CREATE TABLE orders (id int NOT NULL); CREATE INDEX mine ON tasks (note); ALTER TABLE tasks ADD other text",
        "DROP INDEX ix_audit_at; UPDATE punctual_version SET version_num = '9999'",
    ],
)
def test_additions_and_newer_revisions_are_accepted(change, statement):
    change(statement)
    assert schema.problem(change) is None


def test_a_wrong_schema_fails_the_migration_and_the_readiness_check(anonymous, database):
    from web.api.system import health  # noqa: PLC0415

    with backup.connection(database) as connection:
        connection.execute("ALTER TABLE rollups RENAME on_time TO in_time")
        try:
            health.schema_problem.clear()
            answer = anonymous.get("/readyz?store=database")
            with pytest.raises(SystemExit, match=r"column rollups\.on_time is missing"):
                restore.migrate(database)
        finally:
            connection.execute("ALTER TABLE rollups RENAME in_time TO on_time")
            health.schema_problem.clear()
    assert answer.status_code == 503
    assert "rollups.on_time" in answer.json["errors"]["database"][0]
    assert anonymous.get("/readyz?store=database").status_code == 200


@pytest.mark.parametrize("theirs", ["ae1027a6acf", "0014", "0100"])
def test_the_revision_of_another_app_is_neither_used_nor_changed(empty, execute, theirs):
    execute(f"CREATE TABLE alembic_version AS SELECT '{theirs}' AS version_num")
    for _ in range(2):
        restore.migrate(empty)
    assert schema.problem(execute) is None
    assert execute("TABLE alembic_version").fetchall() == [(theirs,)]

"""A single server does not move into a database that only the common name DATABASE_URL gives."""

import os
import subprocess

import pytest
import releases
from support.ports import free_port
from support.shards import connect
from support.stores import DATABASE, new_database

from deploy import launcher
from deploy.server.backups import backup
from deploy.server.stores import database as local_database
from deploy.server.supervisor import StartError

pytestmark = pytest.mark.real_clock

ORDERS = "CREATE TABLE orders (id int)"
REMEDY = "PUNCTUAL_DATABASE_URL"


@pytest.fixture
def url(template):
    with new_database(f"{DATABASE}_project") as url:
        yield url


@pytest.fixture
def data(tmp_path):
    return tmp_path / "data"


@pytest.fixture
def dump(database, tmp_path):
    return backup.make_backup(database, tmp_path / "backups")


def execute(url, statement):
    with connect(url) as connection:
        connection.execute(statement)


def relations(url):
    with backup.connection(url) as connection:
        return backup.relations(connection)


def punctual(command, *words, **variables):
    env = {"PATH": os.environ["PATH"], "PORT": str(free_port())} | variables
    argv = [*launcher.argv(command), *words]
    return subprocess.run(argv, env=env, capture_output=True, text=True, check=False, timeout=60)


def test_the_server_refuses_the_database_of_a_project_and_creates_nothing(url, data):
    execute(url, ORDERS)
    result = punctual("server", "--service", "--data", data, DATABASE_URL=url)
    assert result.returncode == 1
    [line] = result.stderr.splitlines()
    assert REMEDY in line
    assert relations(url) == ["orders"]
    assert not data.exists()


def test_a_restore_into_the_database_of_a_project_needs_the_prefixed_name(url, data, dump):
    execute(url, ORDERS)
    refused = punctual("restore", dump, "--force", "--data", data, DATABASE_URL=url)
    assert refused.returncode == 1
    assert REMEDY in refused.stderr
    assert relations(url) == ["orders"]
    confirmed = punctual("restore", dump, "--data", data, DATABASE_URL=url, PUNCTUAL_DATABASE_URL=url)
    assert confirmed.returncode == 0, confirmed.stderr
    assert {"orders", "tasks"} <= set(relations(url))


@pytest.mark.parametrize("words", [("server", "--service"), ("shards", "split", "--yes")])
def test_the_common_name_confirms_nothing_in_the_settings_file(url, data, words):
    execute(url, ORDERS)
    data.mkdir()
    (data / "settings.env").write_text(f"# Punctual\nDATABASE_URL={url}\n")
    result = punctual(*words, "--data", data)
    assert result.returncode == 1
    assert REMEDY in result.stderr
    assert [path.name for path in data.iterdir()] == ["settings.env"]


@pytest.mark.parametrize(
    "statement",
    [
        "CREATE TABLE alembic_version AS SELECT '0014' AS version_num",
        "CREATE SCHEMA shop; CREATE TABLE shop.orders (id int)",
        "CREATE TABLE tasks (id int); CREATE TABLE runs (id int)",
    ],
)
def test_any_table_of_a_project_is_noticed_also_if_a_file_names_the_database(url, data, tmp_path, statement):
    execute(url, statement)
    (tmp_path / "url").write_text(url)
    with pytest.raises(StartError, match=REMEDY):
        local_database.refuse_foreign({"DATABASE_URL_FILE": str(tmp_path / "url")}, data)


def test_an_empty_database_is_accepted_unless_the_data_folder_has_its_own(url, data):
    execute(url, "CREATE EXTENSION pg_stat_statements; CREATE TABLE grids (); ALTER EXTENSION plpgsql ADD TABLE grids")
    local_database.refuse_foreign({"DATABASE_URL": url}, data)
    (data / "postgresql").mkdir(parents=True)
    (data / "postgresql/PG_VERSION").write_text("15\n")
    with pytest.raises(StartError, match=REMEDY):
        local_database.refuse_foreign({"DATABASE_URL": url}, data)


@pytest.mark.parametrize("name", ["PUNCTUAL_DATABASE_URL", "_PUNCTUAL_DEFAULT_DATABASE_URL"])
def test_the_names_of_punctual_confirm_a_shared_database(url, data, name):
    execute(url, ORDERS)
    local_database.refuse_foreign({name: url}, data)


@pytest.mark.parametrize("release", releases.NAMES)
def test_the_data_of_each_release_is_accepted_beside_the_tables_of_a_project(url, data, release):
    releases.load(release, url)
    execute(url, ORDERS)
    local_database.refuse_foreign({"DATABASE_URL": url}, data)


@pytest.mark.parametrize("text", ["sqlite:///shop.db", "postgresql://127.0.0.1:port/shop", "shop"])
def test_a_url_that_is_not_valid_is_left_to_the_check_of_the_settings(data, text):
    local_database.refuse_foreign({"DATABASE_URL": text}, data)

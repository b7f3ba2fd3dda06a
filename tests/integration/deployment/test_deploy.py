"""The files for deployment match each other: Procfile, compose file, image, pinned requirements."""

import re
from pathlib import Path

import pytest
from support import composition
from support.stores import ROOT

from app import models
from deploy.server import supervisor
from deploy.server.stores import embedded_postgres
from deploy.server.supervisor import data_files

COMPOSE = composition.PRODUCTION


def pins(name):
    """Return the packages that a compiled requirements file pins, with their versions."""
    text = (ROOT / "requirements" / f"{name}.txt").read_text()
    return dict(re.findall(r"^([\w.-]+)==(\S+)", text, re.MULTILINE))


@pytest.mark.parametrize(
    ("name", "files"),
    [
        ("postgres-roles", {"postgresql.sql"}),
        ("redis", {"redis.sh", "users.acl"}),
        ("rabbitmq-permissions", {"rabbitmq.sh"}),
    ],
)
def test_containers_that_apply_permissions_get_all_passwords_that_the_files_use(name, files):
    service = COMPOSE["services"][name]
    assert "./deploy/permissions:/permissions:ro" in composition.mounts(service)
    named = set(re.findall(r"/permissions/([\w.]+)", str(service["command"])))
    assert named == files - {"users.acl"}
    used_variables = {
        word for file in files for word in re.findall(r"\b[A-Z_]+_PASSWORD(?:_SECOND)?\b", permissions(file))
    }
    used_variables.discard("LINK_PASSWORD")  # only for shards, and the Compose files have one PostgreSQL server
    used_variables -= {"REDIS_REPLICATION_PASSWORD", "REDIS_FAILOVER_PASSWORD"}  # only for Sentinel, and they have none
    environment = service["environment"]
    assert {word: environment[word] for word in used_variables} == {
        word: f"${{{word}:-}}" if word.endswith("_SECOND") else f"${{{word}:?set it in .env}}"
        for word in used_variables
    }


def permissions(file):
    return (ROOT / "deploy/permissions" / file).read_text()


def test_permissions_cover_every_table_and_every_column_of_runs_that_changes():
    text = re.sub(r"'\s+'", "", permissions("postgresql.sql"))
    rights = re.findall(r"\('punctual_\w+', '(\w+)', '([^']+)'\)", text)
    assert models.Base.metadata.tables.keys() <= {table for table, _ in rights}
    changed = {
        column
        for table, granted in rights
        for columns in re.findall(r"UPDATE \((.*?)\)", granted)
        for column in columns.replace('"', "").split(", ")
        if table == "runs"
    }
    fixed = {"id", "task_id", "scheduled_for", "task_name", "missed", "args", "kwargs", "started_by", "repeat_of"}
    assert changed == set(models.Run.__table__.columns.keys()) - fixed - {"batch_id"}  # it is unused


def test_the_dockerfile_copies_exactly_the_files_that_dockerignore_allows():
    copied = re.findall(r"^COPY (?:--chmod=\d+ )?([^\s-]\S*) ", (ROOT / "Dockerfile").read_text(), re.MULTILINE)
    allowed = re.findall(r"^!(\S+)$", (ROOT / ".dockerignore").read_text(), re.MULTILINE)
    assert {path for path in allowed if not any((each + "/").startswith(path + "/") for each in copied)} == set()
    assert {path for path in copied if not any((path + "/").startswith(each + "/") for each in allowed)} == set()
    assert [path for path in copied if not (ROOT / path).exists()] == []


def test_files_with_secrets_that_git_ignores_stay_out_of_the_images():
    secret_files = re.findall(r"^\w*\.env$", (ROOT / ".gitignore").read_text(), re.MULTILINE)
    assert "secrets.env" in secret_files
    assert {f"**/{name}" for name in secret_files} <= set((ROOT / ".dockerignore").read_text().splitlines())


@pytest.mark.parametrize("name", ["main", "test"])
def test_every_pinned_package_has_hashes_and_no_url(name):
    text = (ROOT / "requirements" / f"{name}.txt").read_text()
    assert "://" not in text
    assert "--find-links" not in text
    assert [
        block for block in re.split(r"^(?=\w)", text, flags=re.MULTILINE)[1:] if "--hash=sha256:" not in block
    ] == []


def test_tests_use_the_same_packages_as_production():
    assert pins("main").items() <= pins("test").items()


def test_all_required_packages_are_pinned():
    for name in ("main", "test"):
        required = re.findall(r"^([\w.-]+)", (ROOT / "requirements" / f"{name}.in").read_text(), re.MULTILINE)
        assert {package for package in required if not package.startswith("-")} <= pins(name).keys()


@pytest.mark.parametrize(
    ("path", "can_hold_socket"),
    [
        ("/srv/punctual/.data/postgresql", True),
        ("/srv/" + 79 * "d", True),
        ("/srv/" + 80 * "d", False),
        ("/srv/two words", False),  # would need quotes in too many places
        ("/srv/a,b", False),  # libpq would read two hosts
        ("/srv/a:b", False),  # SQLAlchemy would read a host and a port
        ("/srv/é", False),
    ],
)
def test_the_socket_is_only_put_into_a_folder_with_a_short_and_simple_path(path, can_hold_socket):
    assert embedded_postgres._can_hold_socket(Path(path)) == can_hold_socket


def test_the_url_of_the_embedded_postgresql_names_its_socket():
    url = embedded_postgres._url(Path("/srv/punctual/.data/postgresql"))
    assert url == "postgresql+psycopg://postgres@/punctual?host=%2Fsrv%2Fpunctual%2F.data%2Fpostgresql&port=5432"


def test_a_secret_is_created_once_and_only_its_owner_can_read_it(tmp_path):
    secret = data_files.stored_secret(tmp_path / "key")
    assert len(secret) > 40
    assert data_files.stored_secret(tmp_path / "key") == secret
    assert (tmp_path / "key").stat().st_mode & 0o777 == 0o600


def test_a_port_in_use_is_not_free():
    port = supervisor.free_port()
    assert port in supervisor.PORTS  # no outgoing connection can take it meanwhile
    assert supervisor.free_port(preferred=port) == port
    with supervisor.socket.create_server(("127.0.0.1", port)):
        assert supervisor.free_port(preferred=port) != port

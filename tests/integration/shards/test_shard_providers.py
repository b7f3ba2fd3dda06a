"""A split with the restrictions of providers, through a pooler, and without the programs for a copy."""

import socket
from dataclasses import replace

import pytest
from sqlalchemy import make_url
from support.shards import create_in
from support.stores import fetched

from deploy.server.backups import members
from deploy.server.commands import shards
from deploy.server.shards import links
from deploy.server.stores import embedded_stores, postgres_tools
from deploy.server.supervisor import StartError
from drill import pgbouncer

pytestmark = pytest.mark.real_clock

AS_ON_AZURE = """
    CREATE EXTENSION postgres_fdw;
    CREATE SCHEMA provider;
    CREATE FUNCTION provider.refuse() RETURNS event_trigger LANGUAGE plpgsql
        AS 'BEGIN RAISE insufficient_privilege; END';
    CREATE EVENT TRIGGER refuse ON ddl_command_start WHEN TAG IN ('CREATE EXTENSION') EXECUTE FUNCTION provider.refuse()
"""


@pytest.mark.slow
def test_a_split_works_if_only_administrators_may_name_an_extension(databases, client):
    databases.add()
    for shard in (0, 1):
        databases.execute(shard, AS_ON_AZURE)
    databases.split()
    task = create_in(client, 1)
    assert [each["id"] for each in client.get("/api/v1/tasks").json["items"]] == [task["id"]]


@pytest.mark.slow
@pytest.mark.parametrize("missing", ["pg_dump", "pg_restore"])
def test_the_plan_names_a_missing_program_only_if_it_must_copy(databases, monkeypatch, tmp_path, missing):
    present = "pg_restore" if missing == "pg_dump" else "pg_dump"
    monkeypatch.setattr(postgres_tools, "installed", lambda name: {99: tmp_path / name} if name == present else {})
    databases.add_copy(0)
    assert shards.run_split(databases.addresses, is_confirmed=False) == 0
    databases.add()
    with pytest.raises(StartError, match=rf"URL 2 .* is empty.* {missing} of PostgreSQL \d+ or newer was not found"):
        shards.run_split(databases.addresses, is_confirmed=False)


@pytest.mark.slow
def test_the_plan_does_not_wait_for_ever_for_a_silent_link(databases, monkeypatch):
    monkeypatch.setattr(links, "PROBE_TIMEOUT", "200ms")
    databases.add()
    with socket.create_server(("127.0.0.1", 0)) as silent:
        url = f"postgresql+psycopg://127.0.0.1:{silent.getsockname()[1]}/a"
        with pytest.raises(StartError, match=r"shard 0 cannot read shard 1: .*(does not answer|timeout expired)"):
            shards.run_split(replace(databases.addresses, link_urls=[url] * 2), is_confirmed=False)


@pytest.mark.service
def test_a_split_works_through_a_pool_of_sessions_but_its_links_must_not_use_it(databases):
    fetched(pgbouncer.program)
    databases.add()
    with embedded_stores.temporary_folder() as folder:
        folder.chmod(0o755)  # for the user of PgBouncer
        with pgbouncer.running(folder, databases.urls[0], "session") as (_, first):
            second = make_url(first).set(database=make_url(databases.urls[1]).database)
            pooled = [first, second.render_as_string(hide_password=False)]
            advice = "its link leads to a pooler. Set PUNCTUAL_SHARD_LINK_URLS"
            with pytest.raises(StartError, match=advice):
                shards.run_split(replace(databases.addresses, urls=pooled, link_urls=pooled), is_confirmed=False)
            databases.wait_until_unused()
            assert shards.run_split(replace(databases.addresses, urls=pooled), is_confirmed=True) == 0
            with pytest.raises(StartError, match=advice):
                members.update_links(replace(databases.addresses, link_urls=pooled))

"""A standby that becomes a shard must keep no tie with its source."""

from datetime import UTC, datetime

import pytest

from deploy.server.backups import restore
from deploy.server.commands import shards
from deploy.server.commands.doctor import servers as doctor
from deploy.server.shards.addresses import Addresses
from deploy.server.shards.replication import Archive
from deploy.server.splitting import plan, status
from deploy.server.stores import embedded_stores
from deploy.server.supervisor import StartError
from drill import postgres_failover, servers

pytestmark = pytest.mark.real_clock


def archive_to(node, folder):
    node.execute(f"ALTER SYSTEM SET archive_command = 'true {folder}/%f'", "SELECT pg_reload_conf()")
    servers.poll(lambda: folder in node.execute("SHOW archive_command"), within=30, description="the new setting")


@pytest.mark.slow
def test_a_split_refuses_a_shared_archive_and_names_the_slot_until_it_is_gone(databases, capsys):
    with embedded_stores.temporary_folder() as folder, postgres_failover.running_node(folder / "0") as primary:
        servers.make_database(primary.server)
        restore.migrate(primary.url)
        primary.execute("ALTER SYSTEM SET archive_mode = on", "SELECT pg_create_physical_replication_slot('db1', true)")
        primary.store.kill()
        primary.store.start()
        archive_to(primary, "/archive")
        postgres_failover.copy(primary, folder / "1")
        with (folder / "1/postgresql/postgresql.auto.conf").open("a") as settings:
            settings.write("primary_slot_name = 'db1'\n")
        with postgres_failover.running_node(folder / "1") as standby:
            urls = [primary.url, standby.url]
            addresses = Addresses(urls=urls, link_urls=urls, buckets=16)
            with pytest.raises(StartError, match="archives its log to the same place as shard 0"):
                shards.run_split(addresses, is_confirmed=True)
            assert not standby.leads()
            with plan.check(addresses, has_separate_archives=True):
                pass

            archive_to(standby, "/archive/shard-1")
            shards.run_split(addresses, is_confirmed=True)
            output = capsys.readouterr().out
            assert "Its replication slot db1 stays behind" in output
            problem = "shard 0: no standby uses the replication slot db1"
            assert problem in output
            databases.use(urls)
            assert problem in str(status.read(addresses))
            assert problem in str(list(doctor.databases()))
            primary.execute("SELECT pg_drop_replication_slot('db1')")
            assert "slot" not in str(status.read(addresses)) + str(list(doctor.databases()))
            databases.use()


@pytest.mark.parametrize(
    ("first", "second", "is_copy", "is_shared"),
    [
        ("cp %p /wal/%f", "cp %p /wal/%f", False, True),
        ("test ! -f /wal/%f && cp %p /wal/%f", 'gzip <%p >"/wal//%f.gz"', True, True),
        ("rsync %p backup:/wal/%f", "rsync %p other:/wal/%f", True, False),
        ("cp %p /wal/%f", "cp %p /wal/1/%f", True, False),
        ("wal-g wal-push %p", "wal-g  wal-push %p", True, True),
        ("basic_archive", "basic_archive", True, True),
        ("pgbackrest --stanza=a archive-push %p", "pgbackrest --stanza=b archive-push %p", True, False),
        ("/controller/manager wal-archive %p", "/controller/manager wal-archive %p", False, False),
    ],
)
def test_shared_archives_are_recognised(first, second, is_copy, is_shared):
    source = Archive(1, datetime(2026, 1, 1, tzinfo=UTC), first)
    new = Archive(1 if is_copy else 2, datetime(2026, 1, 2, tzinfo=UTC), second)
    assert new.may_be_shared_with(source) == is_shared
    assert not source.may_be_shared_with(source)

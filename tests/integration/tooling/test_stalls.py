"""In-process tests do not depend on the speed of the machine, and slow statements are reported."""

import time
from datetime import UTC, datetime, timedelta

import pytest
from sqlalchemy import text
from support import own_server, tables
from support.stores import poll

from app import clock, db
from beat.chores import upkeep

TIMEOUTS = text("""
    SELECT current_setting('statement_timeout'), current_setting('lock_timeout'),
        current_setting('idle_in_transaction_session_timeout')
""")


def test_the_clocks_ignore_a_stall_but_keep_the_order_of_events(database):
    before, uptime, began = clock.now(), clock.monotonic(), time.monotonic()
    time.sleep(0.1)
    in_database = db.ping()
    time.sleep(0.1)
    assert before < in_database < clock.now()
    assert 0 < clock.monotonic() - uptime < (time.monotonic() - began) / 10


def test_a_test_advances_all_clocks_together(database, still_clock):
    before, uptime = clock.now(), clock.monotonic()
    still_clock.advance(3600)
    passed = [(clock.now() - before).total_seconds(), (db.ping() - before).total_seconds(), clock.monotonic() - uptime]
    assert passed == pytest.approx([3600] * 3, abs=1)


@pytest.mark.real_clock
def test_a_marked_test_has_the_real_clock(database):
    time.sleep(0.1)
    before = datetime.now(UTC) - timedelta(milliseconds=50)
    assert min(clock.now(), db.ping()) > before


@pytest.mark.real_timeouts
def test_a_marked_test_has_the_timeouts_of_production(database):
    with db.transaction() as session:
        assert session.execute(TIMEOUTS).one() == ("5s", "3s", "4s")


def test_all_other_tests_have_generous_timeouts_also_for_lists(database):
    with db.transaction() as session:
        assert session.execute(TIMEOUTS).one() == ("2min", "1min", "2min")
        db.set_time_limit(session, db.TimeLimit(seconds=0.2, advice=""))
        assert session.execute(TIMEOUTS).one() == ("2min", "1min", "2min")


def test_autovacuum_is_off(database):
    if not own_server.data_folder():
        pytest.skip("DATABASE_URL names the server")
    with db.statement() as session:
        poll(lambda: session.scalar(text("SHOW autovacuum")) == "off")


def test_statistics_do_not_reach_the_next_test(task):
    with db.engines().default.begin() as connection:
        connection.execute(text("ANALYZE tasks"))
        tables.empty(connection)
        assert connection.scalar(text("SELECT count(*) FROM pg_stats WHERE tablename = 'tasks'")) == 0
        assert connection.scalar(text("SELECT reltuples FROM pg_class WHERE relname = 'tasks'")) == -1


def test_the_partitions_of_a_moved_clock_do_not_reach_the_next_file(database, still_clock):
    def partitions():
        with db.transaction() as session:
            return set(session.scalars(tables.PARTITIONS))

    before = partitions()
    with tables.temporary_partitions(db.transaction):
        still_clock.advance(timedelta(days=100).total_seconds())
        upkeep.make_partitions()
        assert partitions() > before
    assert partitions() == before

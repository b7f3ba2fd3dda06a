"""Partitions for future months. The chore creates them with a function that can create nothing else."""

from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from datetime import UTC, date, datetime, timedelta

import psycopg
import pytest
from sqlalchemy import make_url, text
from sqlalchemy.exc import DataError
from support.past_runs import count, record

from app import db
from beat.chores import upkeep

AHEAD = (datetime.now(UTC).date().replace(day=1) + timedelta(days=32)).replace(day=1)
"""A month for which the chore creates partitions."""


def make(parent, month):
    with db.transaction() as session:
        return session.scalar(text("SELECT make_partition(:parent, :month)"), {"parent": parent, "month": month})


def bounds(name):
    with db.transaction() as session:
        query = text("SELECT pg_get_expr(relpartbound, oid) FROM pg_class WHERE relname = :name")
        return session.scalar(query, {"name": name})


def drop(*names):
    with db.transaction() as session:
        for name in names:
            session.execute(text(f"DROP TABLE IF EXISTS {name}"))


@pytest.fixture
def month(database):
    """A month without its partitions. They exist again after the test."""
    month = AHEAD
    upkeep.make_partitions()  # also those of a month that has begun since the database was created
    drop(f"runs_{month:%Y_%m}", f"attempts_{month:%Y_%m}")
    yield month
    upkeep.make_partitions()


def test_the_chore_creates_missing_months(month):
    assert upkeep.make_partitions() == upkeep.TurnResult(work=2)
    after = (month + timedelta(days=32)).replace(day=1)
    for table in ("runs", "attempts"):
        assert bounds(f"{table}_{month:%Y_%m}") == (
            f"FOR VALUES FROM ('{month} 00:00:00+00') TO ('{after} 00:00:00+00')"
        )


def test_an_existing_month_is_not_created_again(month):
    assert [make("runs", month) for _ in range(2)] == [True, False]


def test_rows_of_a_month_that_began_without_a_beat_move_to_its_partition(month, register):
    slots = [datetime(month.year, month.month, 1, tzinfo=UTC) + timedelta(days=day) for day in (-1, 0, 3)]
    record(register()["id"], slots)
    upkeep.make_partitions()
    for table in ("runs", "attempts"):
        with db.transaction() as session:
            assert count(table) == 3
            assert session.scalar(text(f"SELECT count(*) FROM {table}_{month:%Y_%m}")) == 2


def test_other_transactions_do_not_wait_while_a_backup_prevents_a_new_partition(month, database):
    url = make_url(database).set(drivername="postgresql").render_as_string(hide_password=False)
    with closing(psycopg.connect(url)) as backup:
        backup.execute("SELECT count(*) FROM runs")
        with ThreadPoolExecutor() as pool:
            making = pool.submit(upkeep.make_partitions)
            while not making.done():
                with db.transaction() as session:  # a partition waits 0.1 s for its lock, other statements 3 s
                    session.execute(text("SET LOCAL lock_timeout = '2s'"))
                    session.execute(text("SELECT count(*) FROM runs"))
        assert bounds(f"runs_{month:%Y_%m}") is None
    assert upkeep.make_partitions().work > 0


@pytest.mark.parametrize(
    ("parent", "month"),
    [
        ("tasks", AHEAD),
        ("pg_class", AHEAD),
        ("runs; DROP TABLE runs", AHEAD),
        ("runs", AHEAD + timedelta(days=1)),
        ("runs", date(2020, 1, 1)),
        ("runs", AHEAD.replace(year=AHEAD.year + 2)),
    ],
)
def test_the_function_cannot_create_anything_else(database, parent, month):
    with pytest.raises(DataError, match="no partition of"):
        make(parent, month)

"""Writes the runs of a month to compressed files, with one row per line as JSON, before the month is deleted."""

import filecmp
import gzip
import itertools
import os
import re
import time
from collections.abc import Callable
from datetime import datetime
from operator import methodcaller
from pathlib import Path
from typing import Any
from uuid import UUID, uuid4

import psycopg
from psycopg import sql
from sqlalchemy import text
from sqlalchemy.orm import Session

from app import settings, shards

BLOCKS = 16
"""Number of table blocks that one statement reads: 128 kB, plus large values that are stored elsewhere.

A single long statement would prevent PostgreSQL from removing dead rows.
"""


def own_folder() -> Path | None:
    """Return the folder for this database, if archives are wanted. Shards would give their files the same names."""
    folder, shard = settings.load().PUNCTUAL_ARCHIVE_PATH, shards.current()
    if folder is None or shard == shards.FIRST:
        return folder
    (folder / f"shard-{shard}").mkdir(mode=0o700, exist_ok=True)
    return folder / f"shard-{shard}"


def prepare(folder: Path) -> None:
    """Delete the partial files of interrupted beats. Raise OSError if no file can be created in this folder."""
    _partial_path(folder).touch(0o600)
    for partial in folder.glob("*.partial"):
        if re.fullmatch(r"[0-9a-f]{32}", partial.stem):  # other programs may write such files to the same folder
            partial.unlink(missing_ok=True)


def _partial_path(folder: Path) -> Path:
    return folder / f"{uuid4().hex}.partial"


def write(connection: psycopg.Connection[Any], table: str, folder: Path, pause: Callable[[float], None]) -> Path:
    """Write a table that no longer changes to a file. Return its path once it is complete and synced to the disk.

    After each statement, `pause` gets the seconds that this took. It may raise to stop. May also raise OSError.
    """
    return _save(folder, table, lambda file: _copy(connection, table, file, pause))


def write_runs(session: Session, folder: Path, ids: list[UUID], slots: list[datetime]) -> None:
    """Write single runs and their attempts to further files of their months. May raise OSError."""
    for table, id_ in (("runs", "id"), ("attempts", "run_id")):
        statement = text(_READ_RUNS.format(table=table, id=id_))
        for month, lines in session.execute(statement, {"ids": ids, "slots": slots}).all():
            _save(folder, f"{table}_{month}", methodcaller("write", lines))


def _save(folder: Path, name: str, fill: Callable[[gzip.GzipFile], object]) -> Path:
    """Create an archive whose content `fill` writes. May raise OSError."""
    partial = _partial_path(folder)
    try:
        with os.fdopen(os.open(partial, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600), "wb") as file:
            with gzip.GzipFile("", "wb", 1, file, mtime=0) as compressed_file:
                fill(compressed_file)
            file.flush()
            os.fsync(file.fileno())
        path = partial.rename(_free_path(partial, name))
    finally:
        partial.unlink(missing_ok=True)
    directory = os.open(folder, os.O_RDONLY)
    try:
        os.fsync(directory)  # so that the new name survives a power failure
    finally:
        os.close(directory)
    return path


def _free_path(partial: Path, name: str) -> Path:
    """Return a path that replaces no other content. An equal file is from a beat that died before it deleted the rows.

    No other beat chooses a path meanwhile, because the retention job holds a lock.
    """
    numbers = itertools.chain([""], (f".{number}" for number in itertools.count(2)))
    paths = (partial.with_name(f"{name}{number}.jsonl.gz") for number in numbers)
    return next(path for path in paths if not path.exists() or filecmp.cmp(path, partial, shallow=False))


def _copy(
    connection: psycopg.Connection[Any], table: str, compressed_file: gzip.GzipFile, pause: Callable[[float], None]
) -> None:
    cursor = connection.cursor(binary=True)
    [size] = cursor.execute(_SIZE, [table]).fetchone() or [0]
    for first in range(0, size, BLOCKS):
        started = time.monotonic()
        blocks = {"first": sql.Literal(f"({first},0)"), "after": sql.Literal(f"({first + BLOCKS},0)")}
        [lines] = cursor.execute(sql.SQL(_READ).format(table=sql.Identifier(table), **blocks)).fetchone() or [b""]
        compressed_file.write(lines)
        pause(time.monotonic() - started)


_SIZE = "SELECT pg_relation_size(%s::regclass) / current_setting('block_size')::int"

# PostgreSQL joins the lines, because a loop over them here would block the other threads of this process.
_READ = """
    SELECT convert_to(coalesce(string_agg(row_to_json(t)::text || chr(10), ''), ''), 'UTF8')
    FROM {table} AS t WHERE ctid >= {first} AND ctid < {after}
"""

_READ_RUNS = """
    SELECT to_char(slot AT TIME ZONE 'UTC', 'YYYY_MM'),
        convert_to(string_agg(row_to_json(t)::text || chr(10), '' ORDER BY slot, run), 'UTF8')
    FROM unnest(CAST(:ids AS uuid[]), CAST(:slots AS timestamptz[])) AS chosen (run, slot)
    JOIN {table} AS t ON t.{id} = run AND t.scheduled_for = slot
    GROUP BY 1
"""

"""Divides the tasks among more databases. Each new one begins as a copy, and each then deletes the tasks of the others.

An interruption loses nothing. No existing shard deletes a task before all copies are checked and have their places. No
process accepts a database until all are divided. The first shard is divided last, so it knows the earlier number.
"""

import time
from collections.abc import Callable
from uuid import UUID, uuid4

from app.db import shards
from app.db.shards import Membership
from app.enums import ShardState
from app.monitoring.statistics import rollups
from app.shards import layout
from deploy.server.backups import members, restore
from deploy.server.backups.members import Connection
from deploy.server.shards import links
from deploy.server.splitting.plan import Database, Kind, Plan
from deploy.server.supervisor import StartError

Report = Callable[[str], None]

CATCH_UP_TIMEOUT = 120.0

BATCH = 2_000
"""Past runs to check in one transaction."""

REPORT_INTERVAL = 10.0

TABLES_OF_TASKS = (
    *("incidents", "durations", "task_versions", "due_followers", "followed_tasks", "source_entries"),
    *("obstacles", "unchecked_tasks", "due_reports", "last_successes", "long_output"),
)


def divide(plan: Plan, report: Report) -> None:
    """Give each shard its tasks and its links. Afterwards Punctual can start. May raise StartError."""
    if plan.new:
        _move_tasks(plan, report)
    unfinished = [each for each in plan.databases if _place_of(each).state == ShardState.SPLITTING]
    if plan.after == 1:  # an interrupted split was given up before it had deleted anything here
        plan.databases[0].connection.execute("DELETE FROM shard_membership")
        return
    for database in unfinished:
        report(f"shard {database.number}: linking it with the others")
        links.update(database.connection, _place_of(database), plan.addresses)
    members.note_followed([each.connection for each in plan.databases])
    for database in unfinished:
        database.connection.execute("UPDATE shard_membership SET state = %s", [ShardState.CLEANING])


def clean(plan: Plan, report: Report) -> None:
    """Delete the past runs of tasks that are now in another shard. Punctual can run meanwhile."""
    for database in plan.databases:
        if (place := _place_of(database)).state != ShardState.CLEANING:
            continue
        report(f"shard {database.number}: deleting the past runs of other shards")
        _delete_history(database.connection, place, report)
        links.update(database.connection, place._replace(state=ShardState.READY), plan.addresses)
        database.connection.execute("UPDATE shard_membership SET state = %s, copied_from = NULL", [ShardState.READY])


def _move_tasks(plan: Plan, report: Report) -> None:
    _require_stopped(plan)
    digests = {each.number: _check_copy(plan, each, report) for each in plan.new}
    existing = plan.databases[: plan.before]
    installation = existing[0].place.installation or uuid4()
    for database in existing:
        marked = database.place._replace(installation=installation, buckets=plan.addresses.buckets)
        _save_place(database.connection, marked._replace(state=ShardState.SPLITTING))
    # A process may have started since the check. From now on, none can.
    _require_stopped(plan)
    for database in plan.new:
        _require_equal(plan, database, digests[database.number])
    for database in (*plan.new, *reversed(existing)):
        # Not for a new shard, which may still have the installation of a split that was given up.
        if plan.is_divided(database) and database.place.installation == installation:
            continue
        place = Membership(
            installation=installation,
            number=database.number,
            shards=plan.after,
            buckets=plan.addresses.buckets,
            state=ShardState.SPLITTING,
            copied_from=digests.get(database.number),
        )
        deleted = _keep_own(plan, database, place)
        report(f"shard {database.number}: deleted {deleted:,} tasks that are now in other shards")


def _require_stopped(plan: Plan) -> None:
    if count := plan.count_connections():
        raise StartError(f"Punctual has {count} connections to these databases. Stop its processes, and repeat this")


def _check_copy(plan: Plan, database: Database, report: Report) -> str:
    """Make a new shard a writable copy of its source. Return the digest of its contents at that moment."""
    source = plan.source_of(database.number)
    if plan.is_divided(database):
        digest = database.place.copied_from or ""
    else:
        if database.kind == Kind.EMPTY:
            report(f"shard {database.number}: copying shard {source.number}")
            restore.copy(source.url, database.url)
        elif database.kind == Kind.STANDBY:
            report(f"shard {database.number}: waiting until it has caught up with shard {source.number}")
            _catch_up(source, database)
        digest = _digest(database.connection)
    _require_equal(plan, database, digest)
    if database.kind == Kind.STANDBY:
        report(f"shard {database.number}: promoting it")
        [(is_promoted,)] = database.connection.execute("SELECT pg_promote()")
        if not is_promoted:
            raise database.refusal("its promotion has not ended. Check its log, and repeat this command")
    return digest


def _require_equal(plan: Plan, database: Database, digest: str) -> None:
    source = plan.source_of(database.number)
    if not plan.is_divided(source) and digest != _digest(source.connection):
        raise database.refusal(
            f"its tasks or runs differ from those of shard {source.number}, so it is an incomplete or outdated"
            " copy. No task was moved. Replace it by an empty database or a new standby"
        )


def _catch_up(source: Database, standby: Database) -> None:
    [(position,)] = source.connection.execute("SELECT CAST(pg_current_wal_flush_lsn() AS text)")
    end = time.monotonic() + CATCH_UP_TIMEOUT
    while not standby.connection.execute("SELECT WHERE pg_last_wal_replay_lsn() >= %s", [position]).rowcount:
        if time.monotonic() > end:
            raise standby.refusal(f"it has not caught up with shard {source.number}. Check that it follows that server")
        time.sleep(0.1)


def _digest(connection: Connection) -> str:
    with connection.transaction():
        connection.execute("SET LOCAL timezone = 'UTC'; SET LOCAL datestyle = 'ISO'")
        [(digest,)] = connection.execute(_DIGEST)
    return str(digest)


def _keep_own(plan: Plan, database: Database, place: Membership) -> int:
    """Delete the tasks and open runs of other shards, and record the new place. Return the number of these tasks."""
    execute = database.connection.execute
    is_foreign = f"NOT {links.is_own('task_id', place)}"
    with database.connection.transaction():
        open_runs = f"SELECT id, scheduled_for FROM runs WHERE finished_at IS NULL AND {is_foreign}"  # noqa: S608
        execute(_DELETE_RUNS.format(chosen=open_runs))
        for table in TABLES_OF_TASKS:
            execute(f"DELETE FROM {table} WHERE {is_foreign}")  # noqa: S608 - constants
        deleted = execute(f"DELETE FROM tasks WHERE NOT {links.is_own('id', place)}").rowcount  # noqa: S608
        execute("DELETE FROM nodes")
        execute("DELETE FROM vanished_nodes")
        if database.kind == Kind.EXISTING:
            # the followers that wait for these outcomes may have moved
            for new in plan.new:
                execute(_COPY_OUTCOMES, [new.number, plan.source_of(new.number).number])
        else:
            # its copy of the audit log stays, because tasks read their own earlier entries
            execute("DELETE FROM rollups; DELETE FROM keys; DELETE FROM forecasts; DELETE FROM outgoing_outcomes")
            execute("SELECT setval(pg_get_serial_sequence('audit', 'id'), %s)", [place.number << layout.AUDIT_ID_BITS])
        _save_place(database.connection, place)
    execute("ANALYZE tasks")
    return deleted


def _delete_history(connection: Connection, place: Membership, report: Report) -> None:
    """Check the runs from the newest to the oldest, and have the statistics of their minutes computed again."""
    statement = _DELETE_HISTORY.format(is_own=links.is_own("task_id", place))
    position: tuple[object, UUID] = ("infinity", UUID(int=0))
    checked, report_at = 0, time.monotonic() + REPORT_INTERVAL
    while last := connection.execute(statement, [*position, BATCH, rollups.RETENTION]).fetchone():
        position, checked = last, checked + BATCH
        if time.monotonic() > report_at:
            report(f"shard {place.number}: checked {checked:,} runs, back to {last[0]:%Y-%m-%d}")
            report_at = time.monotonic() + REPORT_INTERVAL


def _place_of(database: Database) -> Membership:
    return shards.read_membership(database.connection)


def _save_place(connection: Connection, place: Membership) -> None:
    with connection.transaction():
        connection.execute("DELETE FROM shard_membership")
        connection.execute(_INSERT_PLACE, place)


_INSERT_PLACE = f"""
    INSERT INTO shard_membership (id, {", ".join(Membership._fields)}) VALUES (1{", %s" * len(Membership._fields)})
"""  # noqa: S608 - constants

# Each change by a client adds to the audit log. Each fired slot changes its task, and each outcome the open runs.
# The history is compared by its first ids, which are a random sample, so that the pause does not grow with it.
_DIGEST = """
    SELECT encode(sha256(convert_to(concat_ws(
        ' ',
        (SELECT key FROM signing_key),
        (SELECT max(id) FROM audit),
        (SELECT sum(hashtextextended(concat(id, version, state, next_run_at, last_run_at), 0)) FROM tasks),
        (SELECT sum(hashtextextended(concat(id, attempt, state), 0)) FROM runs WHERE finished_at IS NULL),
        (SELECT count(*) FROM task_terms), (SELECT count(*) FROM task_versions), (SELECT count(*) FROM incidents),
        (SELECT count(*) FROM calendars), (SELECT count(*) FROM limits), (SELECT count(*) FROM due_followers),
        array(SELECT id FROM runs ORDER BY id LIMIT 1000),
        array(SELECT run_id FROM attempts ORDER BY run_id LIMIT 1000),
        array(SELECT run_id FROM output ORDER BY run_id LIMIT 1000)
    ), 'UTF8')), 'hex')
"""

_DELETE_CHOSEN = """
    past_attempts AS (
        DELETE FROM attempts USING chosen WHERE (run_id, attempts.scheduled_for) = (chosen.id, chosen.scheduled_for)
    ), past_output AS (
        DELETE FROM output USING chosen WHERE (run_id, output.scheduled_for) = (chosen.id, chosen.scheduled_for)
    ), past_runs AS (
        DELETE FROM runs USING chosen WHERE (runs.id, runs.scheduled_for) = (chosen.id, chosen.scheduled_for)
    )
"""
_DELETE_RUNS = f"WITH chosen AS MATERIALIZED ({{chosen}}), {_DELETE_CHOSEN} SELECT"

# The minutes are sorted as in `rollups.reopen`, so that the two cannot deadlock.
_DELETE_HISTORY = f"""
    WITH batch AS MATERIALIZED (
        SELECT id, scheduled_for, task_id, target FROM runs
        WHERE (scheduled_for, id) < (CAST(%s AS timestamptz), %s) ORDER BY scheduled_for DESC, id DESC LIMIT %s
    ), chosen AS MATERIALIZED (
        SELECT id, scheduled_for FROM batch WHERE NOT {{is_own}}
    ), {_DELETE_CHOSEN}, reopened AS (
        INSERT INTO rollups (start)
        SELECT DISTINCT date_trunc('minute', scheduled_for) FROM batch
        WHERE scheduled_for BETWEEN now() - %s AND now() AND NOT starts_with(target, 'punctual.') ORDER BY 1
        ON CONFLICT (start) DO UPDATE SET open = true, computed_at = NULL
    )
    SELECT scheduled_for, id FROM batch ORDER BY scheduled_for, id LIMIT 1
"""  # noqa: S608 - constants

_COPY_OUTCOMES = """
    INSERT INTO outgoing_outcomes (
        shard, run_id, run_state, task_id, slot, run_name, run_trigger, result, error, due_at, planned_for
    )
    SELECT %s, run_id, run_state, task_id, slot, run_name, run_trigger, result, error, due_at, planned_for
    FROM outgoing_outcomes WHERE shard = %s
    ON CONFLICT DO NOTHING
"""

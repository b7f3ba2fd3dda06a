"""The checks of the databases, the broker and Punctual's processes. They read the settings of this process."""

from collections.abc import Iterator
from contextlib import suppress
from dataclasses import replace
from datetime import datetime, timedelta
from pathlib import Path
from typing import cast

import psycopg
import redis
from sqlalchemy import text
from sqlalchemy.exc import DBAPIError
from sqlalchemy.orm import Session

from app import db, errors, queries, settings
from app.broker import connections
from app.db import connection_limits, engine, migration_checks, schema, shards
from app.monitoring import clocks, nodes
from app.notifications import contacts
from app.notifications.transports import channel_urls
from app.problems import diagnosis
from app.problems.problem import Problem
from app.redis import clients
from app.shards import sessions
from deploy.server.commands.doctor.findings import Finding, Level, ok, problem, warning
from deploy.server.shards import references, replication
from deploy.server.stores import embedded_postgres
from punctual.text import wording

OLDEST_REDIS = (6, 2)


def channels() -> Iterator[Finding]:
    invalid = channel_urls.warnings(settings.load().PUNCTUAL_CHANNEL_NAME)
    for message in invalid:
        yield problem("channels", message, "Correct the URL with `punctual channels set NAME`.")
    if not contacts.configured():
        remedy = "Run `punctual channels set ops`."
        yield warning("channels", "no default contact is set, so a failed run may notify nobody", remedy)
    elif not invalid:
        yield ok("channels", f"{', '.join(contacts.configured())}; `punctual notifications test` sends a message")


def _outage_remedy(setting: str, log: Path | None) -> str:
    """Return the remedy for a server that does not answer. Only an embedded server has a `log`."""
    return f"Read {log}." if log else f"Start it, or correct {setting}."


def redis_server(log: Path | None) -> Iterator[Finding]:
    details: dict[str, object] = {}
    try:
        with clients.connect() as client:
            client.ping()
            with suppress(redis.ResponseError):  # a restricted user may not call INFO
                details = cast("dict[str, object]", client.info())
    except redis.RedisError as exc:
        if "MISCONF" in str(exc):
            yield problem("Redis", "cannot write to its disk", "Free some space. Redis then continues by itself.")
        else:
            yield problem("Redis", f"does not answer ({type(exc).__name__})", _outage_remedy("REDIS_URL", log))
        return
    number, policy = str(details.get("redis_version", "")), details.get("maxmemory_policy", "noeviction")
    if number and tuple(map(int, number.split(".")[:2])) < OLDEST_REDIS:
        yield problem("Redis", f"version {number} is too old", "Install Redis 6.2 or newer, or Valkey.")
    elif policy != "noeviction":
        yield warning("Redis", f"may evict keys ({policy})", "Set `maxmemory-policy noeviction` in Redis.")
    else:
        yield ok("Redis", f"version {number}" if number else "answers")


def broker(log: Path | None) -> Iterator[Finding]:
    try:
        connections.ping()
    except errors.Unavailable:
        yield problem("broker", "does not answer", _outage_remedy("BROKER_URL", log))
    else:
        yield ok("broker", "answers")


def databases(log: Path | None = None) -> Iterator[Finding]:
    """Check the database, or each shard with its own processes."""
    if shards.count() == 1:
        yield from database(log)
        return
    are_usable = True
    for shard in range(shards.count()):
        with shards.on(shard):
            findings = list(database(log))
        for finding in findings:
            are_usable &= finding.subject != "PostgreSQL" or finding.level == Level.OK
            yield replace(finding, text=f"shard {shard}: {finding.text}")
    if are_usable:
        yield from _between_shards()


def _between_shards() -> Iterator[Finding]:
    try:
        for shard in range(shards.count()):
            with shards.on(shard), db.transaction() as session:
                slots = replication.find_unused_slots(session.connection().exec_driver_sql)
            for slot in slots:
                yield problem("shards", f"shard {shard}: {slot.text}", f"{slot.remedy}.")
        with shards.on(shards.FIRST), db.transaction() as session:
            found = references.find(session.connection().exec_driver_sql)
    except (errors.Unavailable, DBAPIError):
        yield problem("shards", "their references cannot be checked", "Run `punctual shards status`.")
        return
    for broken in found:
        yield problem("shards", broken.text, f"{broken.remedy}.")
    if not found:
        yield ok("shards", "all references between them are intact")


def database(log: Path | None = None) -> Iterator[Finding]:
    """Check PostgreSQL, and then everything that it knows about the processes."""
    try:
        with db.transaction() as session:
            major = int(session.execute(text("SHOW server_version_num")).scalar_one()) // 10_000
            if major < embedded_postgres.OLDEST_VERSION:
                yield problem("PostgreSQL", f"version {major} is too old", "Restore a backup into a newer one.")
            elif mismatch := schema.problem(session.connection().exec_driver_sql):
                yield _schema_finding(session.connection().exec_driver_sql, mismatch)
            else:
                yield ok("PostgreSQL", f"version {major}, and the schema fits this release")
                now = db.now(session)
                # all at once, because a transaction must not wait for the reader of the output
                yield from [*_clock(session, now), *diagnose(session, now)]
    except DBAPIError as exc:
        if not isinstance(exc.orig, psycopg.errors.InsufficientPrivilege):
            raise
        advice = "Connect as the owner of Punctual's tables, or apply deploy/permissions/postgresql.sql."
        yield problem("PostgreSQL", f"the database user lacks a right: {exc.orig.diag.message_primary}", advice)
    except errors.Unavailable:
        if contradiction := _find_contradiction():
            yield problem("PostgreSQL", "does not fit the settings, so no process uses it", f"{contradiction}.")
        elif refusal := engine.find_refusal(shards.current()):
            yield problem("PostgreSQL", refusal, connection_limits.REMEDY)
        else:
            remedy = _outage_remedy(shards.setting_of(shards.current()), log)
            yield problem("PostgreSQL", "does not answer, so processes and queues were not checked", remedy)


def _schema_finding(execute: schema.Execute, mismatch: str) -> Finding:
    """Advise a migration only if it can succeed."""
    if refusal := schema.search_path_problem(execute):
        return problem("PostgreSQL", refusal.text, f"{refusal.remedy}.")
    if refusal := migration_checks.find_refusal(execute):
        what = f"the schema does not fit this release, and cannot be migrated: {refusal.text}"
        return problem("PostgreSQL", what, f"{refusal.remedy}.")
    return problem("PostgreSQL", mismatch, "After an upgrade, restart the server or run `punctual migrate`.")


def _find_contradiction() -> str | None:
    found = engine.find_membership(shards.current())
    if found is None:
        return None
    return shards.contradiction(found, shards.current(), shards.count(), settings.load().PUNCTUAL_BUCKETS)


def _clock(session: Session, now: datetime) -> Iterator[Finding]:
    difference = abs(clocks.clock_difference(now))
    if difference >= clocks.TOLERANCE:
        what = f"PostgreSQL's clock and this machine's differ by {difference.total_seconds():.0f} s"
        yield problem("clock", what, "Synchronise both with a time server. No task fires while they disagree.")
    if pause := clocks.remaining_pause(session):
        what = f"it has jumped, or the server was off. Old runs stay for another {pause / timedelta(hours=1):.0f} hours"
        yield warning("clock", what, "If the time is right, wait, or confirm it with POST /cluster/confirm-clock.")


def diagnose(session: Session, now: datetime) -> Iterator[Finding]:
    """Yield the problems of one shard, and the obstacles of its tasks."""
    with sessions.alone():  # each shard is checked by itself, also while another one is down
        cluster = queries.cluster(session, now)
        found = diagnosis.find(session, cluster)
    findings = [_finding(each) for each in found]
    subjects = {finding.subject for finding in findings}
    if "beats" not in subjects:
        yield ok("beats", f"{sum(nodes.is_present(beat, now) for beat in cluster.beats)} running")
    if "queues" not in subjects:
        yield ok("queues", f"workers consume {', '.join(queue.name for queue in cluster.queues if queue.processes)}")
    yield from findings


def _finding(found: Problem) -> Finding:
    message = found.message
    if found.tasks:
        names = ", ".join(repr(task.name) for task in found.tasks.examples)
        more = ", …" if found.tasks.count > len(found.tasks.examples) else ""
        message += f" {wording.count(found.tasks.count, 'task')} cannot run: {names}{more}"
    if found.fails:
        return problem(found.fails, message, found.remedy)
    return warning(found.warns or found.part.lower(), message, found.remedy)

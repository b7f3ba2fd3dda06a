"""Checks the databases of a split, and finds the steps that remain. It changes nothing."""

from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from enum import StrEnum

import psycopg
from sqlalchemy import make_url

from app import db
from app.db import connections, migration_checks, schema, shards
from app.db.shards import Membership
from app.enums import ShardState
from app.shards import layout
from deploy.server.backups import members, restore
from deploy.server.backups.members import Connection
from deploy.server.shards import links, replication
from deploy.server.shards.addresses import Addresses
from deploy.server.stores import postgres_tools
from deploy.server.supervisor import StartError


class Kind(StrEnum):
    """How a database begins the split."""

    EXISTING = "an existing shard"
    EMPTY = "empty"
    STANDBY = "a standby"
    COPY = "a copy"


@dataclass(kw_only=True)
class Database:
    """A shard after the split."""

    number: int
    url: str
    connection: Connection
    kind: Kind
    place: Membership
    """As recorded before this command. A new shard still has that of its source, unless a split was interrupted."""

    def refusal(self, problem: str) -> StartError:
        return StartError(f"{shards.setting_of(self.number)}: {problem}")


@dataclass(frozen=True, kw_only=True)
class Plan:
    """The databases, and the number of shards before the split."""

    addresses: Addresses
    databases: Sequence[Database]
    before: int

    @property
    def after(self) -> int:
        return len(self.databases)

    @property
    def new(self) -> Sequence[Database]:
        return self.databases[self.before :]

    @property
    def is_done(self) -> bool:
        return not self.new and all(each.place.state == ShardState.READY for each in self.databases)

    def source_of(self, number: int) -> Database:
        """Return the existing shard that has the buckets of a shard before the split."""
        return self.databases[layout.of_bucket(number, self.before)]

    def is_divided(self, database: Database) -> bool:
        """Return whether a database already has only its tasks, because a split was interrupted later."""
        return (database.place.number, database.place.shards) == (database.number, self.after)

    def count_connections(self) -> int:
        """Return the connections of Punctual's processes, which must be stopped while tasks move."""
        counts = [
            each.connection.execute(restore.COUNT_CONNECTIONS, [connections.POOLED_NAME]) for each in self.databases
        ]
        return sum(count for rows in counts for [count] in rows)


@contextmanager
def check(addresses: Addresses, *, has_separate_archives: bool = False) -> Iterator[Plan]:
    """Connect to all databases, and yield the plan. Raise StartError if the split could not succeed."""
    with ExitStack() as stack:
        first = stack.enter_context(members.connection(shards.FIRST, addresses.urls[0]))
        before = shards.read_membership(first).shards
        if before > addresses.count:
            raise StartError(f"PUNCTUAL_SHARD_URLS: there are {before} shards. List all; they cannot be merged again")
        databases = [_inspect(shards.FIRST, addresses.urls[0], first, before)]
        for number, url in enumerate(addresses.urls[1:], 1):
            opened = stack.enter_context(members.connection(number, url if number < before else _on_any_server(url)))
            databases.append(_inspect(number, url, opened, before))
        plan = Plan(addresses=addresses, databases=databases, before=before)
        for database in databases:
            _check_place(plan, database)
            links.check_setting(database.connection, addresses)
        if plan.new:
            _check_buckets(plan)
            _check_links(plan)
        if plan.new and not has_separate_archives:
            _check_archives(plan)
        for database in plan.new:  # last, so that the other problems show while Punctual still runs
            _check_means(plan, database)
        yield plan


def _on_any_server(url: str) -> str:
    return make_url(url).update_query_dict({"target_session_attrs": "any"}).render_as_string(hide_password=False)


def _inspect(number: int, url: str, opened: Connection, before: int) -> Database:
    revision = schema.revision(opened.execute)
    [(is_locked, is_standby, is_owner)] = opened.execute(_INSPECT)
    kind = Kind.STANDBY if is_standby else Kind.COPY
    if number < before:
        kind = Kind.EXISTING
    elif revision is None and not is_standby:
        kind = Kind.EMPTY
    database = Database(number=number, url=url, connection=opened, kind=kind, place=shards.read_membership(opened))
    if not is_locked:
        raise database.refusal("another split is running, or two URLs lead to this database")
    if kind != Kind.EMPTY and revision != max(schema.recorded()):
        raise database.refusal(
            f"its revision is {revision or 'missing'}. Run `punctual migrate` with this release first"
        )
    if kind == Kind.EMPTY and (refusal := migration_checks.find_refusal(opened.execute)):
        raise database.refusal(str(refusal))
    if revision and (mismatch := schema.mismatch(opened.execute, revision)):
        raise database.refusal(mismatch)
    if is_owner is False:
        raise database.refusal("this user does not own the tables. Use the URL with which you migrate")
    return database


def _check_place(plan: Plan, database: Database) -> None:
    place, source = database.place, plan.source_of(database.number)
    if place.buckets not in {None, plan.addresses.buckets}:
        raise StartError(f"PUNCTUAL_BUCKETS: must be {place.buckets}, as for the processes")
    if database.kind == Kind.EXISTING:
        if place.number != database.number or place.installation != plan.databases[0].place.installation:
            raise database.refusal(f"this database is not shard {database.number}. Correct the order of the URLs")
        if place.shards not in {plan.before, plan.after}:
            raise database.refusal(f"a split into {place.shards} shards was interrupted. Repeat it with the same URLs")
    elif not plan.is_divided(database):
        if plan.is_divided(source):
            raise database.refusal(f"this is not the database that got tasks of shard {source.number}. Correct the URL")
        if database.kind != Kind.EMPTY and (place.number, place.shards) != (source.number, plan.before):
            raise database.refusal(f"must be empty, or a copy of shard {source.number}")
    if database.kind == Kind.STANDBY:
        _check_standby(plan, database)


def _check_standby(plan: Plan, database: Database) -> None:
    [(waits_for_standbys,)] = database.connection.execute("SHOW synchronous_standby_names")
    if waits_for_standbys:
        raise database.refusal("after its promotion, commits would wait. Empty its synchronous_standby_names")
    source = plan.source_of(database.number)
    promoted = [each for each in plan.new if each.kind == Kind.STANDBY and plan.source_of(each.number) is source]
    [(source_waits, standbys)] = source.connection.execute(_INSPECT_PRIMARY)
    if source_waits and standbys <= len(promoted):
        raise database.refusal(
            f"after its promotion, commits of shard {source.number} would wait for a synchronous standby. Give that"
            " shard another one, or empty its synchronous_standby_names"
        )


def _check_means(plan: Plan, database: Database) -> None:
    """Refuse a new database that this command could not copy or promote."""
    if database.kind == Kind.EMPTY:
        version = plan.source_of(database.number).connection.info.server_version // 10_000
        for program in ("pg_dump", "pg_restore"):
            try:
                postgres_tools.find(program, version)
            except StartError as exc:
                raise database.refusal(f"it is empty, and cannot get its copy. {exc}") from None
    if database.kind == Kind.STANDBY and not database.connection.execute(_MAY_PROMOTE).rowcount:
        raise database.refusal(
            "this user may not promote the standby. Grant it EXECUTE on pg_promote, or stop Punctual and promote it."
            " All other checks have passed"
        )


def _check_archives(plan: Plan) -> None:
    """Refuse a shared archive, because a recovery follows the newest timeline in it, even that of another server."""
    archives = [replication.read_archive(database.connection.execute) for database in plan.databases]
    for database in plan.new:
        own = archives[database.number]
        for number, other in enumerate(archives[: database.number]):
            if own and other and own.may_be_shared_with(other):
                raise database.refusal(
                    f"it archives its log to the same place as shard {number}, so a recovery of one could return the"
                    " other. Give it its own archive_command. If the same setting leads to another archive on its"
                    " machine, add --separate-archives"
                )


def check_bucket_count(buckets: int, count: int) -> None:
    if buckets < count or buckets != layout.modulus(buckets):
        raise StartError(
            f"PUNCTUAL_BUCKETS: must be a power of two, and at least {count}. Use `punctual buckets 64` before the"
            " first split"
        )


def _check_buckets(plan: Plan) -> None:
    buckets = plan.addresses.buckets
    check_bucket_count(buckets, plan.after)
    misplaced = f"SELECT FROM tasks WHERE bucket <> {links.bucket_of('id', buckets)} AND state <> 'deleted' LIMIT 1"
    if plan.before == 1 and plan.databases[0].connection.execute(misplaced).rowcount:
        raise StartError(
            f"the tasks are not in {buckets} buckets. Set PUNCTUAL_BUCKETS as for the processes, or run"
            f" `punctual buckets {buckets}` first"
        )


def _check_links(plan: Plan) -> None:
    for database in plan.databases:
        for other in plan.databases:
            if database.kind == Kind.STANDBY or other is database:
                continue
            url = plan.addresses.link_urls[other.number]
            try:
                links.try_link(database.connection, other.number, url, other.connection)
            except psycopg.Error as exc:
                raise StartError(
                    f"shard {database.number} cannot read shard {other.number}: {links.explain(exc)}."
                    " See Links between shards in docs/guides/operating/shards.md"
                ) from None


# The lock lasts until the command ends.
_INSPECT = f"""
    SELECT pg_try_advisory_lock({db.Lock.SPLIT:d}), pg_is_in_recovery(),
        (SELECT pg_get_userbyid(relowner) = current_user FROM pg_class WHERE oid = to_regclass('public.tasks'))
"""  # noqa: S608 - a constant

# Only a monitoring role could see which standbys are synchronous.
_INSPECT_PRIMARY = """
    SELECT current_setting('synchronous_standby_names') <> '', (SELECT count(*) FROM pg_stat_replication)
"""

_MAY_PROMOTE = "SELECT WHERE has_function_privilege('pg_promote(boolean, integer)', 'EXECUTE')"

"""The views through which each shard reads all shards, with `postgres_fdw`.

- `punctual_own` has a view of each listed table, with the rows of this shard and its number.
- `punctual_links` has those views of the other shards, as foreign tables.
- `punctual_everywhere` unites them under the names of the tables: see `app.shards.sessions`.

They are no part of a migration or a backup. Migrations, splits and restores create them again.
"""

import hashlib
import time
from collections.abc import Iterator, Mapping
from typing import Any

import psycopg
from psycopg import sql
from sqlalchemy import make_url

from app.db import connections, shards
from app.db.shards import Membership
from app.enums import ShardState
from app.shards import layout
from deploy.server.shards.addresses import Addresses
from deploy.server.supervisor import StartError

Connection = psycopg.Connection[Any]

SCHEMAS = ("punctual_everywhere", "punctual_links", "punctual_own")

TABLES = (
    *("tasks", "task_terms", "runs", "incidents", "durations", "rollups", "audit", "saved_responses"),
    *("nodes", "targets", "limits", "clock", "obstacles", "offers"),
)
"""Other tables are read only in the shard of a task, or are equal in all shards."""

MERGED = {
    # the workers of a connected app are listed in each shard
    "nodes": "SELECT DISTINCT ON (name) * FROM ({rows}) AS rows ORDER BY name, seen_at DESC",
    "targets": "SELECT DISTINCT ON (name) * FROM ({rows}) AS rows ORDER BY name, last_seen_at DESC",
    "offers": "SELECT DISTINCT ON (digest) * FROM ({rows}) AS rows ORDER BY digest, seen_at DESC",
    # Each shard notes its own starts and pauses, in the transaction of its runs. The latest ones hold for all.
    "limits": """
        SELECT name, (array_agg(concurrency ORDER BY shard))[1] AS concurrency,
            (array_agg(per_second ORDER BY shard))[1] AS per_second, max(next_at) AS next_at,
            max(paused_until) AS paused_until
        FROM ({rows}) AS rows GROUP BY name
    """,
    "clock": "SELECT id, max(seen_at) AS seen_at, max(held_for) AS held_for FROM ({rows}) AS rows GROUP BY id",
}
"""The views in which the rows of several shards stand for one thing."""

SERVER_OPTIONS = {
    "connect_timeout": "2",  # newer versions of `postgres_fdw` ignore it, so only the statement's timeout is certain
    "tcp_user_timeout": "3000",
    "target_session_attrs": "primary",  # `read-write` would reject a role whose transactions are read-only
    "updatable": "false",
    "use_remote_estimate": "true",
    # A list reads one page from a cursor. By default, PostgreSQL would plan to read a tenth of all rows.
    "options": "-c cursor_tuple_fraction=0.0001 -c jit=off -c random_page_cost=1.1 -c statement_timeout=30s",
}

PROBE_TIMEOUT = "30s"
"""The time in which a link must answer. The connections of the commands have no timeout."""

LOCK_TIMEOUT = "200ms"
TRIES = 60


def bucket_of(column: str, buckets: int) -> str:
    """Return the SQL expression for the bucket of a task's id. `buckets` must be a power of two."""
    return f"((get_byte(uuid_send({column}), 14) * 256 + get_byte(uuid_send({column}), 15)) & {buckets - 1})"


def is_own(column: str, place: Membership) -> str:
    """Return the SQL condition that the id of a task belongs to this shard."""
    assert place.buckets is not None
    own = ",".join(map(str, layout.buckets_of(place.number, place.shards, place.buckets)))
    return f"{bucket_of(column, place.buckets)} = ANY ('{{{own}}}')"


def check_setting(connection: Connection, addresses: Addresses) -> None:
    """Raise StartError if a forgotten setting would replace the role of the links with the owner and its password."""
    if not addresses.has_default_links:
        return
    owners = {_credentials(url).get("user") for url in addresses.urls}
    for [user] in connection.execute(_LIST_LINK_USERS):
        if user not in owners:
            raise StartError(f"PUNCTUAL_SHARD_LINK_URLS: is required, because the links use the role {user}")


def update(connection: Connection, place: Membership, addresses: Addresses) -> None:
    """Give a shard the views for its present tables. No other shard must answer for that. May raise StartError."""
    for _ in range(TRIES):
        try:
            # in one transaction, because without these views a list would show one shard only
            with connection.transaction():
                connection.execute(f"SET LOCAL lock_timeout = '{LOCK_TIMEOUT}'")
                _update(connection, place, addresses)
        except psycopg.errors.LockNotAvailable:
            time.sleep(1)
        except psycopg.ProgrammingError as exc:
            raise StartError(f"cannot link shard {place.number}: {exc.diag.message_primary}") from None
        else:
            return
    raise StartError(f"cannot link shard {place.number}, because its views stay in use. Try again")


def _update(connection: Connection, place: Membership, addresses: Addresses) -> None:
    connection.execute(_TAKE_TURNS)
    others = [shard for shard in range(place.shards) if shard != place.number]
    statements = [_server(shard, addresses.link_urls[shard], SERVER_OPTIONS) for shard in others]
    statements += _views(connection, place, others)
    statements += _grants(connection, _credentials(addresses.link_urls[place.number]).get("user"))
    version = hashlib.sha256("".join(statements).encode()).hexdigest()
    [(present,)] = connection.execute("SELECT obj_description(to_regnamespace('punctual_everywhere'), 'pg_namespace')")
    if present != version:  # otherwise no request must wait
        drop(connection)
        _require_extension(connection)
        for statement in statements:
            connection.execute(statement)
        connection.execute(f"COMMENT ON SCHEMA punctual_everywhere IS '{version}'")
    for shard in others:  # not a part of the version, which everybody can read
        connection.execute(f"DROP USER MAPPING IF EXISTS FOR CURRENT_USER SERVER punctual_shard_{shard}")
        connection.execute(_user_mapping(shard, addresses.link_urls[shard]))
    if not connection.execute("SELECT FROM pg_trigger WHERE tgname = 'note_outgoing'").rowcount:
        connection.execute(_CREATE_TRIGGER)


def drop(connection: Connection) -> None:
    """Drop the views and links. Without CASCADE, because that would also drop views that an operator has added."""
    for kind, letter in (("VIEW", "v"), ("FOREIGN TABLE", "f")):
        if names := [name for [name] in connection.execute(_LIST_RELATIONS, [list(SCHEMAS), letter])]:
            connection.execute(f"DROP {kind} {', '.join(names)}")
    for [name] in connection.execute("SELECT nspname FROM pg_namespace WHERE nspname = ANY (%s)", [list(SCHEMAS)]):
        connection.execute(f"DROP SCHEMA {name}")
    for [name] in connection.execute(r"SELECT srvname FROM pg_foreign_server WHERE srvname ~ '^punctual_shard_\d+$'"):
        connection.execute(f"DROP USER MAPPING IF EXISTS FOR CURRENT_USER SERVER {name}; DROP SERVER {name}")


def try_link(connection: Connection, shard: int, url: str, other: Connection) -> None:
    """Check that this database can reach another one, which `other` is connected to. Changes nothing.

    Raise psycopg's error if it cannot, and StartError if the URL leads elsewhere.
    """
    [(pid, database)] = other.execute("SELECT pg_backend_pid(), current_database()")
    with connection.transaction(force_rollback=True):
        drop(connection)
        _require_extension(connection)
        connection.execute("CREATE SCHEMA punctual_links")
        connection.execute(_server(shard, url, SERVER_OPTIONS | {"target_session_attrs": "any"}))
        connection.execute(_user_mapping(shard, url))
        connection.execute(_CREATE_PROBE.format(shard=shard))
        connection.execute(f"SET LOCAL statement_timeout = '{PROBE_TIMEOUT}'")
        is_found = connection.execute("SELECT FROM punctual_links.probe WHERE pid = %s", [pid]).rowcount
    if not is_found or make_url(url).database != database:
        raise StartError(f"the link to {shards.setting_of(shard)} leads elsewhere. Set PUNCTUAL_SHARD_LINK_URLS")


def explain(error: psycopg.Error) -> str:
    """Return why a shard cannot read another one."""
    reason = connections.reason(error).rstrip(".")
    if "unsupported startup parameter" in reason:  # PgBouncer's answer to `options`
        return "its link leads to a pooler. Set PUNCTUAL_SHARD_LINK_URLS to the addresses of PostgreSQL itself"
    if isinstance(error, psycopg.errors.QueryCanceled):
        return "its link does not answer. Check PUNCTUAL_SHARD_LINK_URLS, and that the servers can reach each other"
    return reason


def _require_extension(connection: Connection) -> None:
    # Azure rejects this statement from all but administrators, even with IF NOT EXISTS.
    if not connection.execute("SELECT FROM pg_extension WHERE extname = 'postgres_fdw'").rowcount:
        connection.execute("CREATE EXTENSION postgres_fdw")


def _views(connection: Connection, place: Membership, others: list[int]) -> Iterator[str]:
    conditions = {"audit": f"id >= {place.number << layout.AUDIT_ID_BITS}"}  # earlier ones are those of its source
    if place.state != ShardState.READY:
        # IS NOT FALSE would be expected to match few rows, so that PostgreSQL would sort all of them for a list
        conditions["runs"] = f"coalesce({is_own('task_id', place)}, false)"
    yield from (f"CREATE SCHEMA {name}" for name in SCHEMAS)
    for table in TABLES:
        columns = connection.execute(_LIST_COLUMNS, [f"public.{table}"]).fetchall()
        if not columns:  # a later migration creates this table
            continue
        names = ", ".join(name for name, _ in columns)
        definitions = ", ".join(f"{name} {kind}" for name, kind in columns)
        own_rows = f"SELECT {names}, {place.number} AS shard FROM public.{table} WHERE {conditions.get(table, 'true')}"  # noqa: S608
        yield f"CREATE VIEW punctual_own.{table} AS {own_rows}"
        for shard in others:
            yield (
                f"CREATE FOREIGN TABLE punctual_links.{table}_{shard} ({definitions}, shard integer)"
                f" SERVER punctual_shard_{shard} OPTIONS (schema_name 'punctual_own', table_name '{table}')"
            )
        parts = [f"TABLE punctual_own.{table}", *(f"TABLE punctual_links.{table}_{shard}" for shard in others)]
        rows = " UNION ALL ".join(parts)
        yield f"CREATE VIEW punctual_everywhere.{table} AS {MERGED.get(table, '{rows}').format(rows=rows)}"


def _grants(connection: Connection, link_user: str | None) -> Iterator[str]:
    """Let each role read the views of the tables that it may read, and the other shards this one's rows."""
    for table, role in connection.execute(_LIST_READERS, [list(TABLES)]).fetchall():
        yield f"GRANT USAGE ON SCHEMA punctual_everywhere TO {role}"
        yield f"GRANT SELECT ON punctual_everywhere.{table} TO {role}"
    if link_user:
        role = sql.Identifier(link_user).as_string()
        yield f"GRANT USAGE ON SCHEMA punctual_own TO {role}"
        yield f"GRANT SELECT ON ALL TABLES IN SCHEMA punctual_own TO {role}"


def _server(shard: int, url: str, defaults: Mapping[str, str]) -> str:
    options = {name: value for name, value in _parameters(url).items() if name not in {"user", "password"}}
    return f"CREATE SERVER punctual_shard_{shard} FOREIGN DATA WRAPPER postgres_fdw {_options({**defaults, **options})}"


def _user_mapping(shard: int, url: str) -> str:
    return f"CREATE USER MAPPING FOR CURRENT_USER SERVER punctual_shard_{shard} {_options(_credentials(url))}"


def _credentials(url: str) -> dict[str, str]:
    return {name: value for name, value in _parameters(url).items() if name in {"user", "password"}}


def _parameters(url: str) -> dict[str, str]:
    parsed = make_url(url)
    return {name: str(value) for name, value in parsed.get_dialect()().create_connect_args(parsed)[1].items()}


def _options(options: Mapping[str, str]) -> str:
    pairs = [f"{sql.Identifier(name).as_string()} {sql.quote(value)}" for name, value in options.items()]
    return f"OPTIONS ({', '.join(pairs)})" if pairs else ""


# postgresql.sql takes this lock too, because it grants rights on the views. It blocks no reader or writer.
_TAKE_TURNS = "LOCK TABLE public.shard_membership IN SHARE UPDATE EXCLUSIVE MODE"

_LIST_LINK_USERS = r"""
    SELECT option_value FROM pg_user_mappings, pg_options_to_table(umoptions)
    WHERE srvname ~ '^punctual_shard_\d+$' AND usename = current_user AND option_name = 'user'
"""

_LIST_COLUMNS = """
    SELECT quote_ident(attname), format_type(atttypid, atttypmod) FROM pg_attribute
    WHERE attrelid = to_regclass(%s) AND attnum > 0 AND NOT attisdropped ORDER BY attname
"""

_LIST_READERS = """
    SELECT DISTINCT relname, CAST(CAST(grantee AS regrole) AS text) FROM pg_class, aclexplode(relacl)
    WHERE relnamespace = CAST('public' AS regnamespace) AND relname = ANY (%s) AND privilege_type = 'SELECT'
        AND grantee NOT IN (0, relowner)
    ORDER BY 1, 2
"""

_LIST_RELATIONS = """
    SELECT format('%%I.%%I', nspname, relname) FROM pg_class JOIN pg_namespace ON pg_namespace.oid = relnamespace
    WHERE nspname = ANY (%s) AND CAST(relkind AS text) = %s
"""

_CREATE_PROBE = """
    CREATE FOREIGN TABLE punctual_links.probe (pid integer) SERVER punctual_shard_{shard}
    OPTIONS (schema_name 'pg_catalog', table_name 'pg_stat_activity')
"""

_CREATE_TRIGGER = """
    CREATE TRIGGER note_outgoing AFTER UPDATE OF state ON public.runs FOR EACH ROW
    WHEN (NEW.state IN ('succeeded', 'failed') AND NEW.state <> OLD.state)
    EXECUTE FUNCTION public.note_outgoing_outcomes()
"""

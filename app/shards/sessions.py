"""Lets a transaction read the tables of all shards, and take locks that hold for all of them.

The schema `punctual_everywhere` has views named like the tables: see `deploy.server.shards.links`. PostgreSQL reads
the other shards with `postgres_fdw`, as they were at the transaction's first such read. So take a lock before that.
"""

import functools
from collections import defaultdict
from collections.abc import Callable, Collection, Iterator, Mapping
from contextlib import AbstractContextManager, contextmanager, nullcontext, suppress
from contextvars import ContextVar
from typing import Any, Concatenate, ParamSpec, TypeVar
from uuid import UUID
from weakref import WeakKeyDictionary

from sqlalchemy import event
from sqlalchemy.exc import DBAPIError
from sqlalchemy.orm import Session

from app import db
from app.db import engine, replica, shards
from app.shards import layout

Parameters = ParamSpec("Parameters")
Result = TypeVar("Result")

_is_alone: ContextVar[bool] = ContextVar("is_alone", default=False)

# not in the `info` of a session, which `db.rolled_back` replaces
_coordinators: WeakKeyDictionary[Session, Session] = WeakKeyDictionary()


def others() -> list[int]:
    """Return the further shards that a rule must consider. One database is one shard, and so has none."""
    if _is_alone.get():
        return []
    return [shard for shard in range(shards.count()) if shard != shards.current()]


@contextmanager
def alone() -> Iterator[None]:
    """Act as if the current shard were the only one. Use it only to read, or for changes that are rolled back."""
    token = _is_alone.set(True)
    try:
        yield
    finally:
        _is_alone.reset(token)


@contextmanager
def everywhere(session: Session) -> Iterator[None]:
    """Let queries see the rows of all shards, including this transaction's own changes. They cannot lock or write."""
    with _scope(session, is_everywhere=True) if others() else nullcontext():
        yield


@contextmanager
def _scope(session: Session, *, is_everywhere: bool) -> Iterator[None]:
    if is_everywhere == session.info.get("is_everywhere", False):
        yield
        return
    enter, leave = (_WIDEN, _NARROW) if is_everywhere else (_NARROW, _WIDEN)
    session.flush()
    connection = session.connection()
    connection.exec_driver_sql(enter)
    session.info["is_everywhere"] = is_everywhere
    try:
        yield
    except DBAPIError:
        raise  # the transaction has failed, and accepts no further statement
    except Exception:
        connection.exec_driver_sql(leave)
        raise
    else:
        connection.exec_driver_sql(leave)
    finally:
        session.info["is_everywhere"] = not is_everywhere


def reads_everywhere(
    function: Callable[Concatenate[Session, Parameters], Result],
) -> Callable[Concatenate[Session, Parameters], Result]:
    """Mark a function whose queries must see all shards."""

    @functools.wraps(function)
    def call(session: Session, /, *args: Parameters.args, **kwargs: Parameters.kwargs) -> Result:
        with everywhere(session):
            return function(session, *args, **kwargs)

    return call


@contextmanager
def reading(actor: object = None) -> Iterator[Session]:
    """Open a read-only transaction with the current data of all shards."""
    with shards.on(shards.FIRST), replica.on_primary(actor) as session, everywhere(session):
        yield session


@contextmanager
def transaction(shard: int, actor: object = None) -> Iterator[Session]:
    with shards.on(shard), db.transaction(actor) as session:
        yield session


def beside(session: Session, shard: int) -> AbstractContextManager[Session]:
    """Open a separate transaction of the same actor in a shard, unless `session` is in that shard."""
    if shard not in others():
        return nullcontext(session)
    with shards.on(shard):
        return db.transaction(session.info["actor"])


def ask_in(session: Session, shard: int, query: Callable[[Session], Result]) -> Result:
    """Return the result of a query on the tables of one shard, with the actor and the time limit of `session`."""
    if shard not in others():
        with _scope(session, is_everywhere=False):
            return query(session)
    with transaction(shard, session.info["actor"]) as other:
        if limit := session.info.get("limit"):
            db.set_time_limit(other, limit)
        return query(other)


def ask_each(session: Session, query: Callable[[Session], Result]) -> list[Result]:
    """Return the result of a query in each shard. Unlike `everywhere`, this may come before a lock.

    It also suits a query with a subquery for each row. Through the views, each of these would be a remote query.
    """
    return [ask_in(session, shard, query) for shard in sorted([shards.current(), *others()])]


def ask_by_task(
    session: Session, task_ids: Collection[UUID], query: Callable[[Session, list[UUID]], Mapping[UUID, Result]]
) -> dict[UUID, Result]:
    """Call `query` in each shard with those of the tasks that it has, and unite the results."""
    further = others()
    by_shard = defaultdict(list)
    for task_id in task_ids:
        shard = layout.of_task(task_id)
        by_shard[shard if shard in further else shards.current()].append(task_id)
    results: dict[UUID, Result] = {}
    for shard, own_ids in by_shard.items():
        results |= ask_in(session, shard, lambda each, ids=own_ids: query(each, ids))  # type: ignore[misc]
    return results


def coordinator(session: Session) -> Session:
    """Return the transaction for advisory locks that must hold for all shards, until `session` has ended.

    It is in the first shard. If its connection breaks before the commit of `session`, these locks end too early.
    """
    if shards.FIRST not in others():
        return session
    if session not in _coordinators:
        with shards.on(shards.FIRST):
            first = _coordinators[session] = Session(engine.thread_engines().default)
        event.listen(session, "after_transaction_end", _release)
        db.set_time_limit(first, db.BULK_LIMIT)
    return _coordinators[session]


def _release(session: Session, ended: Any) -> None:
    is_savepoint = ended.parent is not None
    if not is_savepoint and (first := _coordinators.pop(session, None)):
        with suppress(DBAPIError):  # a lost connection has released its locks too
            first.close()


_WIDEN = "SELECT set_config('search_path', 'punctual_everywhere, ' || current_setting('search_path'), true)"
_NARROW = "SELECT set_config('search_path', substring(current_setting('search_path') FROM '^[^,]*, (.*)'), true)"

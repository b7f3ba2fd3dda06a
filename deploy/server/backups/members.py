"""Connections to all shards, and the work that follows a migration or a restore of one."""

from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from typing import Any

import psycopg

from app.db import shards
from app.shards import followers
from deploy.server.backups import backup
from deploy.server.shards import links
from deploy.server.shards.addresses import Addresses
from deploy.server.supervisor import StartError

Connection = psycopg.Connection[Any]

NOTE_TIMEOUT = "5min"
"""Ends the wait for a link that does not answer."""


@contextmanager
def connection(shard: int, url: str) -> Iterator[Connection]:
    """Connect to a shard. Raise StartError with its number if that fails."""
    with ExitStack() as stack:
        try:
            opened = stack.enter_context(backup.connection(url))
        except StartError as exc:
            raise StartError(f"shard {shard}: {exc}") from None
        yield opened


@contextmanager
def connect_all(addresses: Addresses) -> Iterator[list[Connection]]:
    """Connect to each shard. Raise StartError if one does not answer, or is not the shard that its URL stands for."""
    with ExitStack() as stack:
        opened = [stack.enter_context(connection(shard, url)) for shard, url in enumerate(addresses.urls)]
        places = [shards.read_membership(each) for each in opened]
        for shard, place in enumerate(places):
            if problem := shards.contradiction(place, shard, addresses.count):
                raise StartError(problem)
            if place.installation != places[0].installation:
                raise StartError(f"{shards.setting_of(shard)}: this shard belongs to another installation")
        yield opened


def update_links(addresses: Addresses) -> None:
    """Give the views of all shards the columns that a migration has added. May raise StartError."""
    with connect_all(addresses) as opened:
        for each in opened:
            links.check_setting(each, addresses)
        for each in opened:
            links.update(each, shards.read_membership(each), addresses)
        note_followed(opened)


def note_followed(opened: Sequence[Connection]) -> None:
    """Let each shard list its tasks with followers elsewhere. This also uses each link. May raise StartError."""
    for shard, each in enumerate(opened):
        try:
            with each.transaction():
                each.execute(f"SET LOCAL statement_timeout = '{NOTE_TIMEOUT}'")
                each.execute(followers.NOTE_ALL)
        except (psycopg.OperationalError, psycopg.ProgrammingError) as exc:
            raise StartError(f"shard {shard} cannot read another one: {links.explain(exc)}") from None


def describe_lost_limits(first: Connection) -> str | None:
    """Return a sentence with the limits that only other shards have, because the first one was restored."""
    names = ", ".join(ascii(name) for [name] in first.execute(_FIND_LOST_LIMITS))
    return f"These limits are newer than the backup, and will be gone: {names}. Create them again" if names else None


_FIND_LOST_LIMITS = """
    SELECT name FROM punctual_everywhere.limits WHERE name NOT LIKE 'punctual.%' EXCEPT SELECT name FROM public.limits
    ORDER BY name
"""

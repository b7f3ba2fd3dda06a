"""Moves tasks to the buckets of another PUNCTUAL_BUCKETS, while Punctual is running. It can be repeated at any time.

It deletes only keys whose names it computes or finds in Punctual's own sorted sets, because other apps may use the same
Redis, even with RedBeat. It needs only the commands that `deploy/permissions/users.acl` permits to a beat.
"""

import sys
from typing import Any
from uuid import UUID

import redis
from sqlalchemy import select, text
from sqlalchemy.exc import ProgrammingError

from app import db, errors, settings, shards
from app.enums import NodeKind
from app.models import Node
from app.monitoring import nodes
from app.redis import clients
from app.shards import availability
from beat import redbeat_entries

BATCH = 1000

_NEXT = text("SELECT id, bucket FROM tasks WHERE id > :after ORDER BY id LIMIT :limit")

# The rows are locked in the order of their ids, so that this cannot deadlock with a bulk change.
_MOVE = text("""
    WITH locked AS (SELECT id FROM tasks WHERE id = ANY (CAST(:ids AS uuid[])) ORDER BY id FOR NO KEY UPDATE)
    UPDATE tasks SET bucket = moved.bucket, synced_version = 0
    FROM locked JOIN unnest(CAST(:ids AS uuid[]), CAST(:buckets AS smallint[])) AS moved (id, bucket) USING (id)
    WHERE tasks.id = moved.id
""")


def move_tasks(number: int) -> int:
    """Put each task into its bucket, in short transactions. Return how many have moved."""
    moved, after = 0, UUID(int=0)
    while True:
        with db.transaction() as session:
            rows = session.execute(_NEXT, {"after": after, "limit": BATCH}).all()
            if not rows:
                return moved
            if ids := [row.id for row in rows if row.bucket != row.id.int % number]:
                session.execute(_MOVE, {"ids": ids, "buckets": [each.int % number for each in ids]})
        moved += len(ids)
        after = rows[-1].id


def delete_old_entries(client: Any, number: int) -> int:
    """Delete the entries that are in the wrong bucket, and make the beats write all others again. Return how many."""
    deleted = 0
    for bucket in range(settings.MAX_BUCKETS):
        # a beat may move an entry to a page that was read already, so the last pass must find nothing
        while found := _delete_from_bucket(client, bucket, number):
            deleted += found
    # A beat that synced a task while it moved has marked it as synced, although its new bucket lacks the entry.
    for bucket in range(settings.MAX_BUCKETS):
        client.delete(redbeat_entries.synced_key(bucket))
    return deleted


def _delete_from_bucket(client: Any, bucket: int, number: int) -> int:
    schedule = redbeat_entries.schedule_key(bucket)
    deleted = start = 0
    while members := client.zrange(schedule, start, start + BATCH - 1):
        old = [member for member in members if _is_misplaced(member, bucket, number)]
        if old:
            client.delete(*old)  # first, so that an interrupted command leaves no key that nothing refers to
            client.zrem(schedule, *old)
        deleted += len(old)
        start += len(members) - len(old)
    return deleted


def _is_misplaced(member: str, bucket: int, number: int) -> bool:
    prefix = redbeat_entries.prefix(bucket)
    try:
        return member.startswith(prefix) and UUID(member.removeprefix(prefix)).int % number != bucket
    except ValueError:  # another program has added this member, and the key is not ours
        return False


def next_step(number: int) -> str | None:
    """Return the operator's next step, according to the buckets that the beats hold."""
    with db.transaction() as session:
        now = db.now(session)
        beats = session.scalars(select(Node).where(Node.kind == NodeKind.BEAT))
        held = {bucket for beat in beats if nodes.is_present(beat, now) for bucket in beat.details.get("buckets", ())}
    if held == set(range(number)):
        return None
    step = f"Set PUNCTUAL_BUCKETS={number} for all processes, restart them, and repeat this command."
    if held and len(held) < number:
        return f"The beats hold only {len(held)} buckets, so tasks in the others run about 3 s late. {step}"
    return step


def main() -> int:
    """Run the command. `deploy.server.commands.buckets` has checked its argument."""
    number = int(sys.argv[1])
    if shards.others():
        sys.exit("punctual: the number of buckets cannot change, because the tasks are divided among shards by it.")
    availability.exit_on_contradiction()
    try:
        with clients.connect() as client:
            client.zrange(redbeat_entries.schedule_key(0), 0, 0)  # fail before any change if this is not permitted
            moved = move_tasks(number)
            deleted = delete_old_entries(client, number)
        step = next_step(number)
    except redis.exceptions.NoPermissionError:
        sys.exit("punctual: the user of REDIS_URL may not change entries. Use the REDIS_URL of a beat.")
    except ProgrammingError as exc:
        sys.exit(f"punctual: {str(exc.orig).splitlines()[0]}. Use the DATABASE_URL of the owner or of a web process.")
    except (redis.RedisError, errors.Unavailable) as exc:
        sys.exit(f"punctual: {str(exc).rstrip('.')}. No task is lost; repeat the command.")
    print(f"Tasks are in {number} buckets. Tasks moved: {moved:,}. Old entries deleted from Redis: {deleted:,}.")  # noqa: T201
    if step:
        print(step)  # noqa: T201
    return 0

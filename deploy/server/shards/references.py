"""Finds broken references between shards. They arise if one shard goes back in time, by a restore or a failover."""

from collections.abc import Callable, Iterable, Mapping
from typing import Any
from uuid import UUID

from app.errors import Fault
from punctual.text import wording

Execute = Callable[[str], Iterable[Any]]

MAX_NAMED = 50


def find(execute: Execute) -> list[Fault]:
    """Return the broken references of all shards. `execute` must run its statement in the first shard."""
    found = []
    if names := [name for [name] in execute(_DUPLICATES)]:
        text = f"Tasks in different shards have the same name: {_list(names)}"
        found.append(Fault(text, "Rename or delete one of each by its ID"))
    for predecessor, names in execute(_LOST_PREDECESSORS):
        text = f"The task {predecessor!a} no longer exists, so its downstream tasks never run: {_list(names)}"
        found.append(Fault(text, "Give them another upstream task, or delete them"))
    for names in _find_circles({row[0]: (row[1], row[2]) for row in execute(_FOLLOWERS)}):
        text = f"These tasks follow each other in a circle, so they never run: {_list(names)}"
        found.append(Fault(text, "Give one of them another schedule"))
    for calendar, names in execute(_LOST_CALENDARS):
        text = f"Shard 0 lacks the calendar {calendar!a}, which these tasks use: {_list(names)}"
        found.append(Fault(text, "Create it again, or change their schedules"))
    for limit, names in execute(_LOST_LIMITS):
        text = f"Shard 0 lacks the limit {limit!a}, so nothing limits these tasks: {_list(names)}"
        found.append(Fault(text, "Create it again, or remove it from them"))
    return found


def _find_circles(followers: Mapping[UUID, tuple[UUID, str]]) -> list[list[str]]:
    """Return the names in each circle. `followers` has the predecessor and the name of each follower."""
    circles = []
    seen = set()
    for start in followers:
        path, current = [], start
        while current in followers and current not in seen:
            seen.add(current)
            path.append(current)
            current = followers[current][0]
        if current in path:
            circles.append(sorted(followers[each][1] for each in path[path.index(current) :]))
    return circles


def _list(names: list[str]) -> str:
    return wording.listing(list(map(ascii, names)), MAX_NAMED, before_rest=", and ")


_TASKS = "punctual_everywhere.tasks"
_IN_USE = "state IN ('active', 'paused')"

_DUPLICATES = f"""
    SELECT name FROM {_TASKS} WHERE {_IN_USE} AND NOT starts_with(target, 'punctual.')
    GROUP BY name HAVING count(*) > 1 ORDER BY name
"""  # noqa: S608 - constants

_FOLLOWERS = f"SELECT id, predecessor_id, name FROM {_TASKS} WHERE predecessor_id IS NOT NULL AND {_IN_USE}"  # noqa: S608

# With EXCEPT, each shard is read twice. A join could ask the other shards once for each follower.
_LOST_PREDECESSORS = f"""
    WITH followers AS MATERIALIZED (
        SELECT name, predecessor_id, schedule ->> 'task' AS predecessor FROM {_TASKS}
        WHERE predecessor_id IS NOT NULL AND {_IN_USE}
    )
    SELECT min(predecessor), array_agg(name ORDER BY name) FROM followers
    WHERE predecessor_id IN (
        SELECT predecessor_id FROM followers EXCEPT SELECT id FROM {_TASKS} WHERE state <> 'deleted'
    )
    GROUP BY predecessor_id ORDER BY 1
"""  # noqa: S608 - constants

_LOST_CALENDARS = f"""
    SELECT calendar_name, array_agg(name ORDER BY name) FROM {_TASKS}
    WHERE calendar_name IS NOT NULL AND {_IN_USE} AND calendar_name NOT IN (SELECT name FROM public.calendars)
    GROUP BY calendar_name ORDER BY 1
"""  # noqa: S608 - constants

# A person may delete a limit that tasks name. The audit log shows that.
_LOST_LIMITS = f"""
    WITH lost AS MATERIALIZED (
        SELECT "limit", array_agg(name ORDER BY name) AS names FROM {_TASKS}
        WHERE "limit" IS NOT NULL AND {_IN_USE} AND "limit" NOT IN (SELECT name FROM public.limits)
        GROUP BY "limit"
    )
    SELECT "limit", names FROM lost
    WHERE NOT EXISTS (SELECT FROM public.audit WHERE subject = 'limit' AND subject_id = "limit" AND action = 'delete')
    ORDER BY 1
"""  # noqa: S608 - constants

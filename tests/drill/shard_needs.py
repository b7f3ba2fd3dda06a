"""Finds the shards that the runs of each task need, from the databases in which they were recorded. Pure."""

from collections import defaultdict
from collections.abc import Mapping, Sequence

from drill.history import History, Policy
from drill.run_records import Row


def spared(dead_shard: int, history: History, policies: Mapping[str, Policy], rows: Sequence[Row]) -> frozenset[str]:
    """Return the tasks that must be on time while a shard is down.

    They are in another shard, have no limit, and do not follow a task of that shard.
    """
    shards = {row.task: row.shard for row in rows}
    predecessors = _predecessors(history)
    tasks = set()
    for task, shard in shards.items():
        needed = {shard, shards.get(predecessors.get(task, task))}
        if dead_shard not in needed and not policies.get(task, Policy()).limit:
            tasks.add(task)
    return frozenset(tasks)


def gaps(history: History, policies: Mapping[str, Policy], rows: Sequence[Row]) -> list[str]:
    """Describe the parts of the load that stayed in one shard, and so prove nothing about shards."""
    shards = {row.task: row.shard for row in rows}
    groups = defaultdict(set)
    for task, shard in shards.items():
        policy = policies.get(task, Policy())
        groups[f"the limit {policy.limit}" if policy.limit else "the tasks without a limit"].add(shard)
        if policy.is_in_app:
            groups["the connected app"].add(shard)
    found = [f"only one shard has runs of {group}" for group, used in groups.items() if len(used) == 1]
    if all(shards.get(task) in {shards.get(other), None} for task, other in _predecessors(history).items()):
        found.append("no follower has run in another shard than its predecessor")
    return found


def _predecessors(history: History) -> dict[str, str]:
    return {
        call.task: call.schedule["task"] for call in history.calls if call.schedule and call.schedule["type"] == "after"
    }

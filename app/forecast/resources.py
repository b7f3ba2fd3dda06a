"""Keeps only the largest hosts and targets apart, so that thousands of small ones cost the forecast nothing. Pure."""

import itertools
import math
from collections import Counter, defaultdict
from collections.abc import Collection, Iterable, Sequence
from heapq import nlargest

from app.forecast.groups import Group
from app.forecast.spool import Spool

MAX_RESOURCES = 12

MAX_COMPUTING = 100
"""The CPU-bound targets that are kept apart too, because each gets its own process."""

MIN_SECONDS = 0.01
"""The least that a task counts toward the size of its resource."""

MAX_COUNTED = 20_000
"""The most resources whose sizes are kept. If there are more, the smaller half is forgotten."""

PART_SIZE = 20_000
"""Consecutive groups among which equal ones are merged."""


def merge_small(groups: Iterable[Group]) -> Iterable[Group]:
    """Remove the resource from the groups of small resources, and merge those that are then equal.

    This iterates the groups twice.
    """
    sizes: dict[str, float] = {}
    computing: Counter[str] = Counter()
    for group in groups:
        if group.computes:
            computing[group.resource] += math.ceil(group.tasks * group.processor_seconds)
        sizes[group.resource] = sizes.get(group.resource, 0.0) + group.tasks * max(group.seconds, MIN_SECONDS)
        if len(sizes) > MAX_COUNTED:
            sizes = {name: sizes[name] for name in nlargest(MAX_COUNTED // 2, sizes, key=sizes.__getitem__)}
    if len(sizes) <= MAX_RESOURCES:
        return groups
    largest = set(nlargest(MAX_RESOURCES, sizes, key=sizes.__getitem__))
    largest.update(name for name, _ in computing.most_common(MAX_COMPUTING))
    merged, remaining = Spool(), iter(groups)
    while part := _merge_equal(itertools.islice(remaining, PART_SIZE), largest):
        merged.extend(part)
    return merged


def _merge_equal(groups: Iterable[Group], largest: Collection[str]) -> list[Group]:
    equals = defaultdict(list)
    for group in groups:
        resource = group.resource if group.resource in largest else ""
        key = group._replace(
            resource=resource, tasks=0, known_durations=0, seconds=0, processor_seconds=0, load=0, example=""
        )
        equals[key, group.computes].append(group)
    return [_merge(key, parts) for (key, _), parts in equals.items()]


def _merge(key: Group, parts: Sequence[Group]) -> Group:
    if len(parts) == 1:
        return parts[0]._replace(resource=key.resource)
    tasks = sum(part.tasks for part in parts)
    return key._replace(
        tasks=tasks,
        known_durations=sum(part.known_durations for part in parts),
        seconds=sum(part.tasks * part.seconds for part in parts) / tasks,
        processor_seconds=sum(part.tasks * part.processor_seconds for part in parts) / tasks,
        load=max(parts, key=lambda part: part.tasks * part.processor_seconds).load,
        example=min(part.example for part in parts),
    )
